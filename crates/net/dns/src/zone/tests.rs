use super::*;

fn endpoint(slot: u32, addresses: &[&str], healthy: bool) -> v1::Endpoint {
    let container_id = format!("{}longerid", addresses[0].replace('.', "x"));
    let addresses = addresses.iter().map(|address| (*address).to_owned()).collect();
    v1::Endpoint { container_id, slot, addresses, healthy, ..Default::default() }
}

fn web() -> v1::ServiceEntry {
    let port = |name: &str, container_port, protocol: v1::Protocol| v1::Port {
        name: name.to_owned(),
        container_port,
        protocol: protocol.into(),
        ..Default::default()
    };
    v1::ServiceEntry {
        id: "1".to_owned(),
        name: "web".to_owned(),
        virtual_addresses: vec!["10.127.0.1".to_owned(), "fd00::1:1".to_owned()],
        ports: vec![port("http", 80, v1::Protocol::Tcp), port("", 81, v1::Protocol::Tcp)],
        endpoints: vec![
            endpoint(1, &["10.128.0.2", "fd00::2"], true),
            endpoint(2, &["10.128.0.3"], true),
            endpoint(2, &["10.128.0.5"], false),
            endpoint(3, &["10.128.0.4"], false),
        ],
        endpoint_mode: v1::EndpointMode::Dnsrr.into(),
        ..Default::default()
    }
}

fn zone(services: &[v1::ServiceEntry]) -> Zone {
    let networks = ["10.128.0.0/10", "10.127.0.0/16", "fd00::/48"].map(|text| text.parse().expect("a network"));
    let mut zone = Zone::new("warren", &networks).expect("a zone");
    zone.update(&networks, services.iter());
    zone
}

fn ask(zone: &Zone, name: &str, kind: RecordType) -> String {
    ask_from("default", zone, name, kind)
}

/// Returns the answer as text: sorted records, NODATA, NXDOMAIN, or FORWARD for a name outside the zone.
fn ask_from(stack: &str, zone: &Zone, name: &str, kind: RecordType) -> String {
    let mut name = Name::from_ascii(name).expect("a name");
    name.set_fqdn(true);
    match zone.answer(&stack.parse().expect("a stack"), &LowerName::new(&name), kind) {
        None => "FORWARD".to_owned(),
        Some(Answer::NoData) => "NODATA".to_owned(),
        Some(Answer::NoSuchName) => "NXDOMAIN".to_owned(),
        Some(Answer::Found { records, .. }) => {
            let mut data: Vec<_> = records.iter().map(|record| record.data.to_string()).collect();
            data.sort();
            data.join(" ")
        }
    }
}

#[test]
fn only_its_hostname_leads_to_a_container_of_weight_0() {
    let standby = |slot, address| v1::Endpoint { weight: Some(0), ..endpoint(slot, &[address], false) };
    let endpoints = vec![standby(1, "10.128.0.3"), endpoint(1, &["10.128.0.2"], true), standby(2, "10.128.0.4")];
    let zone = zone(&[v1::ServiceEntry { endpoints, ..web() }]);
    let answers = ["web", "web-1", "web-2", "10x128x0x4lo"].map(|name| ask(&zone, name, RecordType::A));
    assert_eq!(answers, ["10.128.0.2", "10.128.0.2", "NXDOMAIN", "10.128.0.4"]);
}

#[test]
fn each_kind_of_name_resolves_to_its_records() {
    use RecordType as T;
    let vip = v1::ServiceEntry {
        id: "2".to_owned(),
        name: "db".to_owned(),
        virtual_addresses: vec!["10.127.0.2".to_owned(), "fd00::1:2".to_owned()],
        endpoints: vec![endpoint(1, &["10.128.0.9"], true)],
        ..Default::default()
    };
    let empty = v1::ServiceEntry { id: "3".to_owned(), name: "empty".to_owned(), ..Default::default() };
    let global = v1::ServiceEntry {
        id: "4".to_owned(),
        name: "every".to_owned(),
        endpoints: vec![endpoint(0, &["10.128.0.20"], true), endpoint(0, &["10.128.1.20"], true)],
        ports: web().ports,
        ..Default::default()
    };
    let zone = zone(&[web(), vip, empty, global]);
    for (name, kind, answer) in [
        ("web", T::A, "10.128.0.2 10.128.0.3"),
        ("web.warren", T::A, "10.128.0.2 10.128.0.3"),
        ("WeB.WARREN", T::A, "10.128.0.2 10.128.0.3"),
        ("web", T::AAAA, "fd00::2"),
        ("web", T::TXT, "NODATA"),
        ("web-2", T::A, "10.128.0.3"),
        ("web-2.warren", T::AAAA, "NODATA"),
        ("web-3", T::A, "10.128.0.4"),
        ("web-9", T::A, "NXDOMAIN"),
        ("10x128x0x2lo", T::A, "10.128.0.2"),
        ("10X128x0x2lo.warren", T::AAAA, "fd00::2"),
        ("10x128x0x2", T::A, "NXDOMAIN"),
        ("vip.web", T::A, "10.127.0.1"),
        ("vip.web.warren", T::AAAA, "fd00::1:1"),
        ("db", T::A, "10.127.0.2"),
        ("db", T::AAAA, "NODATA"),
        ("vip.db", T::AAAA, "NODATA"),
        ("db-1", T::A, "10.128.0.9"),
        ("empty", T::A, "NODATA"),
        ("empty-1", T::A, "NXDOMAIN"),
        ("_http._tcp.web", T::SRV, "0 10 80 web-1.warren. 0 10 80 web-2.warren."),
        ("_http._tcp.web.warren", T::SRV, "0 10 80 web-1.warren. 0 10 80 web-2.warren."),
        ("_http._tcp.every", T::SRV, "0 10 80 10x128x0x20l.warren. 0 10 80 10x128x1x20l.warren."),
        ("20.1.128.10.in-addr.arpa", T::PTR, "10x128x1x20l.warren."),
        ("_http._tcp.web", T::A, "NODATA"),
        ("_tcp.web.warren", T::A, "NODATA"),
        ("_udp.web.warren", T::A, "NXDOMAIN"),
        ("_http._udp.web", T::SRV, "NXDOMAIN"),
        ("_._tcp.web", T::SRV, "NXDOMAIN"),
        ("nobody", T::A, "NXDOMAIN"),
        ("nobody.warren", T::AAAA, "NXDOMAIN"),
        ("a.b.web.warren", T::A, "NXDOMAIN"),
        ("warren", T::A, "NODATA"),
        ("2.0.128.10.in-addr.arpa", T::PTR, "web-1.warren."),
        ("1.0.127.10.in-addr.arpa", T::PTR, "web.warren."),
        ("4.0.128.10.in-addr.arpa", T::PTR, "web-3.warren."),
        ("77.0.128.10.in-addr.arpa", T::PTR, "NXDOMAIN"),
        ("0.128.10.in-addr.arpa", T::PTR, "NODATA"),
        ("2.0.128.10.in-addr.arpa", T::A, "NODATA"),
        ("2.0.0.192.in-addr.arpa", T::PTR, "FORWARD"),
        ("web.example.com", T::A, "FORWARD"),
        ("_http._tcp.example.com", T::SRV, "FORWARD"),
        ("vip.example", T::A, "FORWARD"),
        ("_dmarc.shop.web", T::TXT, "FORWARD"),
        ("_acme-challenge.web", T::TXT, "FORWARD"),
        ("_sip._tcp.shop.web", T::SRV, "FORWARD"),
    ] {
        assert_eq!(ask(&zone, name, kind), answer, "{name} {kind}");
    }
    assert_eq!(ask(&zone, "web", T::ANY), "10.128.0.2 10.128.0.3 fd00::2");
    assert!(ask(&zone, "warren", T::SOA).starts_with("ns.warren. hostmaster.warren. "));
}

#[test]
fn zone_updates_add_rename_and_remove_services() {
    let mut zone = zone(&[web()]);
    let networks = zone.networks.clone();
    let renamed =
        v1::ServiceEntry { name: "site".to_owned(), endpoints: vec![endpoint(1, &["10.128.0.7"], true)], ..web() };
    zone.update(&networks, std::iter::once(&renamed));
    assert_eq!(ask(&zone, "web", RecordType::A), "NXDOMAIN");
    assert_eq!(ask(&zone, "site", RecordType::A), "10.128.0.7");
    assert_eq!(ask(&zone, "2.0.128.10.in-addr.arpa", RecordType::PTR), "NXDOMAIN");
    // Names and addresses can move between services in one update.
    let [mut one, mut two] = [renamed.clone(), v1::ServiceEntry { id: "0".to_owned(), ..web() }];
    (two.endpoints, two.virtual_addresses) = (Vec::new(), Vec::new());
    zone.update(&networks, [&one, &two].into_iter());
    std::mem::swap(&mut one.name, &mut two.name);
    std::mem::swap(&mut one.endpoints, &mut two.endpoints);
    zone.update(&networks, [&one, &two].into_iter());
    assert_eq!(ask(&zone, "site", RecordType::A), "10.128.0.7");
    assert_eq!(ask(&zone, "7.0.128.10.in-addr.arpa", RecordType::PTR), "site-1.warren.");
    zone.update(&networks, std::iter::empty());
    assert_eq!(ask(&zone, "site", RecordType::A), "NXDOMAIN");
    assert!(zone.reverse.is_empty() && zone.stacks.is_empty());
}

#[test]
fn addresses_are_returned_in_varying_order() {
    let zone = zone(&[web()]);
    let name = LowerName::new(&Name::from_ascii("web.").expect("a name"));
    let first = || match zone.answer(&Stack::DEFAULT, &name, RecordType::A) {
        Some(Answer::Found { records, .. }) => records[0].data.to_string(),
        other => panic!("{other:?}"),
    };
    let seen: std::collections::BTreeSet<_> = (0..100).map(|_| first()).collect();
    assert_eq!(seen.len(), 2, "a hundred answers began alike: {seen:?}");
}

#[test]
fn virtual_addresses_match_the_endpoints_address_families() {
    for (endpoints, v4, v6) in [
        (vec![endpoint(1, &["10.128.0.2", "fd00::2"], true)], "10.127.0.1", "fd00::1:1"),
        (vec![endpoint(1, &["10.128.0.2"], true)], "10.127.0.1", "NODATA"),
        (vec![endpoint(1, &["fd00::2"], true)], "NODATA", "fd00::1:1"),
        (vec![endpoint(1, &["fd00::2"], false)], "10.127.0.1", "NODATA"),
    ] {
        let zone = zone(&[v1::ServiceEntry { endpoints, endpoint_mode: 0, ..web() }]);
        let answers = [RecordType::A, RecordType::AAAA].map(|kind| ask(&zone, "web.warren", kind));
        assert_eq!(answers, [v4, v6]);
    }
}

/// Returns a zone whose Nth service has the virtual address 10.127.0.N and a container at 10.128.0.N.
fn stacks(names: &[&str]) -> Zone {
    let service = |(n, name): (u8, &&str)| v1::ServiceEntry {
        id: n.to_string(),
        name: (*name).to_owned(),
        virtual_addresses: vec![format!("10.127.0.{n}")],
        endpoints: vec![endpoint(1, &[&format!("10.128.0.{n}")], true)],
        ..web()
    };
    zone(&(1..).zip(names).map(service).collect::<Vec<_>>())
}

/// In moby/moby#40129, a short name led to the services of several stacks.
#[test]
fn a_name_without_a_stack_never_leaves_the_clients() {
    use RecordType as T;
    let zone = stacks(&["db", "prod/db", "staging/web"]);
    for (name, kind, answers) in [
        ("db", T::A, ["10.128.0.1", "10.128.0.2", "NXDOMAIN"]),
        ("db.warren", T::A, ["10.128.0.1", "10.128.0.2", "NXDOMAIN"]),
        ("db-1", T::A, ["10.128.0.1", "10.128.0.2", "NXDOMAIN"]),
        ("10x128x0x2lo", T::A, ["NXDOMAIN", "10.128.0.2", "NXDOMAIN"]),
        ("vip.db", T::A, ["10.127.0.1", "10.127.0.2", "FORWARD"]),
        ("vip.db.warren", T::A, ["10.127.0.1", "10.127.0.2", "NXDOMAIN"]),
        ("_http._tcp.db", T::SRV, ["0 10 80 db-1.warren.", "0 10 80 db-1.prod.warren.", "FORWARD"]),
        ("_http._tcp.db.warren", T::SRV, ["0 10 80 db-1.warren.", "0 10 80 db-1.prod.warren.", "NXDOMAIN"]),
        ("1.0.128.10.in-addr.arpa", T::PTR, ["db-1.warren.", "db-1.default.warren.", "db-1.default.warren."]),
    ] {
        assert_eq!(["default", "prod", "staging"].map(|stack| ask_from(stack, &zone, name, kind)), answers, "{name}");
        assert_eq!(ask_from("unlisted", &zone, name, kind), answers[2], "{name}");
    }
}

#[test]
fn a_name_with_a_stack_is_the_same_for_all_clients() {
    use RecordType as T;
    let zone = stacks(&["db", "prod/db", "staging/web"]);
    for (name, kind, answer) in [
        ("db.default.warren", T::A, "10.128.0.1"),
        ("DB.Prod.warren", T::A, "10.128.0.2"),
        ("db-1.prod.warren", T::A, "10.128.0.2"),
        ("10x128x0x2lo.prod.warren", T::A, "10.128.0.2"),
        ("vip.db.prod.warren", T::A, "10.127.0.2"),
        ("_http._tcp.db.prod.warren", T::SRV, "0 10 80 db-1.prod.warren."),
        ("2.0.127.10.in-addr.arpa", T::PTR, "db.prod.warren."),
        ("_tcp.db.prod.warren", T::SRV, "NODATA"),
        ("prod.warren", T::A, "NODATA"),
        ("prod", T::A, "NXDOMAIN"),
        ("prod.staging.warren", T::A, "NXDOMAIN"),
        ("db.staging.warren", T::A, "NXDOMAIN"),
        ("db.prod.staging.warren", T::A, "NXDOMAIN"),
        ("prod.db.warren", T::A, "NXDOMAIN"),
    ] {
        assert_eq!(
            ["default", "prod", "staging"].map(|stack| ask_from(stack, &zone, name, kind)),
            [answer; 3],
            "{name}"
        );
    }
}

/// In kubernetes/kubernetes#60534, a namespace `com` did.
#[test]
fn a_stack_does_not_capture_public_names() {
    let zone = stacks(&["com/example", "com/vip"]);
    for name in ["example.com", "vip.com", "vip.example.com", "_http._tcp.example.com"] {
        assert_eq!(["default", "com"].map(|stack| ask_from(stack, &zone, name, RecordType::A)), ["FORWARD"; 2]);
    }
}

#[test]
fn a_stack_and_a_service_may_share_a_name() {
    let zone = stacks(&["shop", "shop/shop", "shop/vip"]);
    for (name, answers) in [
        ("shop.warren", ["10.128.0.1", "10.128.0.2", "NODATA"]),
        ("shop.shop.warren", ["10.128.0.2"; 3]),
        ("vip.shop", ["10.127.0.1", "10.127.0.2", "FORWARD"]),
        ("vip.shop.warren", ["10.127.0.1", "10.128.0.3", "10.128.0.3"]),
        ("vip.vip.shop.warren", ["10.127.0.3"; 3]),
    ] {
        let ask = |stack| ask_from(stack, &zone, name, RecordType::A);
        assert_eq!(["default", "shop", "other"].map(ask), answers, "{name}");
    }
}

/// Returns a ready service with the virtual address `10.127.0.NUMBER`.
fn aliased(name: &str, number: u8, aliases: &[&str]) -> v1::ServiceEntry {
    v1::ServiceEntry {
        id: number.to_string(),
        name: name.to_owned(),
        virtual_addresses: vec![format!("10.127.0.{number}")],
        endpoints: vec![endpoint(1, &[&format!("10.128.0.{number}")], true)],
        aliases: aliases.iter().map(|alias| (*alias).to_owned()).collect(),
        ..Default::default()
    }
}

#[test]
fn aliases_belong_to_their_stack_and_yield_to_names_of_services() {
    let db = aliased("prod/db", 1, &["my_db", "db.example.com", "web", "vip.web", "web-1"]);
    let zone = zone(&[db, aliased("prod/web", 2, &[])]);
    for (name, expected) in [
        ("My_DB", ["10.127.0.1", "NXDOMAIN"]),
        ("my_db.warren", ["10.127.0.1", "NXDOMAIN"]),
        ("my_db.prod.warren", ["10.127.0.1", "10.127.0.1"]),
        ("db.Example.com", ["10.127.0.1", "FORWARD"]),
        ("db.example.com.prod.warren", ["10.127.0.1", "10.127.0.1"]),
        ("www.db.example.com", ["FORWARD", "FORWARD"]),
        ("web", ["10.127.0.2", "NXDOMAIN"]),
        ("vip.web", ["10.127.0.2", "FORWARD"]),
        ("web-1", ["10.127.0.1", "NXDOMAIN"]),
    ] {
        assert_eq!(["prod", "staging"].map(|stack| ask_from(stack, &zone, name, RecordType::A)), expected, "{name}");
    }
    let others = [RecordType::AAAA, RecordType::MX].map(|kind| ask_from("prod", &zone, "db.example.com", kind));
    assert_eq!(others, ["NODATA", "FORWARD"]);
}

#[test]
fn a_shared_alias_leads_to_the_services_that_are_ready() {
    let [blue, green] = [("blue", 1), ("green", 2)].map(|(name, number)| aliased(name, number, &["app"]));
    let stopped = v1::ServiceEntry { endpoints: Vec::new(), ..green.clone() };
    let mut zone = zone(&[]);
    for (services, expected) in [
        (vec![&blue, &green], "10.127.0.1 10.127.0.2"),
        (vec![&blue, &stopped], "10.127.0.1"),
        (vec![&stopped], "10.127.0.2"),
        (vec![&aliased("blue", 1, &[])], "NXDOMAIN"),
    ] {
        zone.update(&[], services.into_iter());
        assert_eq!(ask(&zone, "app", RecordType::A), expected);
    }
}

/// Compare <https://github.com/moby/moby/issues/36737>.
#[test]
fn unready_containers_are_answered_only_while_none_is_ready() {
    let answer = |serve_unready, is_ready| {
        let standby = v1::Endpoint { weight: Some(0), ..endpoint(1, &["10.128.0.4"], false) };
        let endpoints =
            vec![endpoint(1, &["10.128.0.2"], is_ready), endpoint(2, &["10.128.0.3", "fd00::3"], false), standby];
        ask(&zone(&[v1::ServiceEntry { serve_unready, endpoints, ..web() }]), "web", RecordType::ANY)
    };
    assert_eq!(answer(true, false), "10.128.0.2 10.128.0.3");
    assert_eq!(answer(true, true), "10.128.0.2");
    assert_eq!(answer(false, false), "NODATA");
}
