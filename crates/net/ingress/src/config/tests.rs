use std::net::Ipv4Addr;

use proptest::prelude::*;

use super::*;
use crate::{hash::Key, policy::Selection};

/// Returns a target with the containers `web-1` to `web-COUNT`. Those from `web-5` on are on this node.
fn target(count: u8) -> Target {
    let endpoint = |slot: u8| {
        let address = SocketAddr::from(([192, 0, 2, slot], 80));
        Arc::new(Endpoint::new(address, "web".to_owned(), format!("web-{slot}"), slot > 4, Arc::default()))
    };
    Target {
        service: "web".to_owned(),
        name: "web:80".to_owned(),
        weight: 1,
        endpoints: (1..=count).map(endpoint).collect(),
        next: AtomicUsize::default(),
        split: None,
        vigil: None,
        prospect: Prospect::Served,
    }
}

/// Returns a target of six containers, of which `web-1` and `web-2` are canaries with this weight.
fn with_canaries(weight: u32) -> Target {
    let target = target(6);
    let [old, new] = [(1, 100 - weight), (2, weight)].map(|(revision, weight)| v1::Endpoint {
        revision,
        weight: Some(weight),
        ..Default::default()
    });
    let entries = target.endpoints.iter().map(|it| (if is_canary(it.name()) { &new } else { &old }, Arc::clone(it)));
    Target { split: Split::new(&entries.collect::<Vec<_>>()), ..target }
}

fn is_canary(name: &str) -> bool {
    name < "web-3"
}

fn selection(balancing: v1::Balancing, max_requests: usize) -> Selection {
    Selection { balancing, max_requests, prefers_local: false }
}

/// Returns the container for a client's requests.
fn container(target: &Target, limit: usize, tried: &[SocketAddr], client: u32) -> String {
    let affinity = Affinity { cookie: None, key: Key::of_client(Ipv4Addr::from(client).into()) };
    let endpoint = target.pick(selection(v1::Balancing::Hash, limit), tried, affinity).expect("one is available");
    endpoint.name().to_owned()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(20))]
    #[test]
    fn containers_have_equal_shares_and_a_new_one_takes_only_its_own(count in 1_u8..8, first: u32) {
        const EACH: u32 = 400;
        // All nodes choose the same containers, whatever the order of their endpoints.
        let (before, mut after) = (target(count), target(count + 1));
        after.endpoints.reverse();
        let mut shares = HashMap::new();
        let newest = format!("web-{}", count + 1);
        for i in 0..EACH * u32::from(count + 1) {
            let client = first.wrapping_add(i);
            let chosen = container(&after, usize::MAX, &[], client);
            prop_assert!(chosen == newest || chosen == container(&before, usize::MAX, &[], client));
            *shares.entry(chosen).or_insert(0) += 1;
        }
        // More than six standard deviations.
        prop_assert!(shares.len() == usize::from(count + 1));
        prop_assert!(shares.values().all(|share| (EACH - 130..EACH + 130).contains(share)), "{:?}", shares);
    }
}

#[test]
fn another_container_replaces_one_that_is_busy_or_fails_until_it_is_back() {
    let target = target(4);
    let own = container(&target, 1, &[], 1);
    let endpoint = target.endpoints.iter().find(|endpoint| endpoint.name() == own).expect("it exists");
    let next = container(&target, 1, &[endpoint.address()], 1);
    assert_ne!(next, own);
    let busy = endpoint.begin(1);
    assert_eq!(container(&target, 1, &[], 1), next);
    drop(busy);
    assert_eq!(container(&target, 1, &[], 1), own);
    endpoint.failed();
    assert_eq!(container(&target, 1, &[], 1), next);
    endpoint.responded();
    assert_eq!(container(&target, 1, &[], 1), own);
}

#[test]
fn of_two_containers_the_less_busy_one_gets_a_request() {
    let target = target(4);
    let pick = |limit| target.pick(selection(v1::Balancing::TwoChoices, limit), &[], Affinity::default());
    let _busy = target.endpoints[0].begin(usize::MAX);
    let mut chosen: Vec<_> = (0..200).filter_map(|_| pick(usize::MAX)).map(|endpoint| endpoint.name()).collect();
    chosen.sort_unstable();
    chosen.dedup();
    assert_eq!(chosen, ["web-2", "web-3", "web-4"]);
    let _others: Vec<_> = target.endpoints[1..].iter().map(|endpoint| endpoint.begin(usize::MAX)).collect();
    assert!(pick(1).is_none() && pick(2).is_some());
}

#[test]
fn containers_of_this_node_come_first_while_they_are_free() {
    let target = target(6);
    let local = Selection { prefers_local: true, ..selection(v1::Balancing::Cookie, 1) };
    let pick = |cookie| target.pick(local, &[], Affinity { cookie, ..Affinity::default() }).map(|it| it.name());
    let chosen: Vec<_> = (0..6).filter_map(|_| pick(None)).collect();
    assert_eq!(chosen, ["web-5", "web-6"].repeat(3));
    assert_eq!(pick(Some(target.endpoints[1].cookie())), Some("web-2"), "sessions stay");
    let _busy = target.endpoints[4].begin(1);
    assert_eq!([pick(None), pick(None)], [Some("web-6"); 2]);
    target.endpoints[5].failed();
    assert!(pick(None).is_some_and(|name| name < "web-5"));
}

#[test]
fn timeouts_leave_at_least_half_of_the_containers() {
    for (count, left) in [(1, 1), (2, 1), (3, 2), (4, 2), (5, 3)] {
        let target = target(count);
        target.endpoints.iter().for_each(|endpoint| target.note_timeout(endpoint));
        assert_eq!(target.endpoints.iter().filter(|endpoint| endpoint.is_available()).count(), left, "of {count}");
    }
}

#[test]
fn weights_are_percentages_with_every_balancing() {
    use v1::Balancing::{Cookie, LeastRequests, RoundRobin, TwoChoices};

    for balancing in [RoundRobin, LeastRequests, TwoChoices, Cookie] {
        for (weight, prefers_local, used) in [(10, false, 6), (50, false, 6), (75, true, 4)] {
            let (target, selection) = (with_canaries(weight), Selection { prefers_local, ..selection(balancing, 1) });
            let chosen = (0..1000).filter_map(|_| target.pick(selection, &[], Affinity::default()));
            let names: Vec<_> = chosen.map(|endpoint| endpoint.name()).collect();
            assert_eq!(names.iter().filter(|name| is_canary(name)).count(), weight as usize * 10, "{balancing:?}");
            if balancing == RoundRobin {
                assert_eq!(names.iter().collect::<HashSet<_>>().len(), used, "at {weight} %");
            }
        }
    }
}

#[test]
fn hashed_clients_move_only_to_the_side_whose_weight_rises() {
    let [few, more] =
        [10, 50].map(with_canaries).map(|it| Vec::from_iter((0..2000).map(|i| container(&it, 1, &[], i))));
    let [of_few, of_more] = [&few, &more].map(|names| names.iter().filter(|name| is_canary(name)).count());
    assert!((150..250).contains(&of_few) && (920..1080).contains(&of_more), "{of_few} {of_more}");
    assert!(few.iter().zip(&more).all(|(before, after)| before == after || !is_canary(before) && is_canary(after)));
}

/// Compare <https://github.com/kubernetes/ingress-nginx/issues/3717> and <https://github.com/fluxcd/flagger/issues/1647>.
#[test]
fn a_session_stays_on_its_side_even_if_its_container_is_busy() {
    let target = with_canaries(50);
    for own in &target.endpoints {
        let affinity = Affinity { cookie: Some(own.cookie()), ..Affinity::default() };
        let pick = || target.pick(selection(v1::Balancing::Cookie, 1), &[], affinity).expect("one is free").name();
        assert!((0..20).all(|_| pick() == own.name()));
        let _busy = own.begin(1);
        assert!((0..20).map(|_| pick()).all(|name| name != own.name() && is_canary(name) == is_canary(own.name())));
    }
}

#[test]
fn retries_do_not_change_the_shares() {
    let target = with_canaries(50);
    let pick =
        |tried: &[SocketAddr]| target.pick(Selection::default(), tried, Affinity::default()).expect("free").name();
    let canaries = [0, 1].map(|i| target.endpoints[i].address());
    let retries: Vec<_> = (0..1000).filter(|_| is_canary(pick(&[]))).map(|_| pick(&canaries)).collect();
    assert_eq!(retries.len(), 500);
    assert!(!retries.into_iter().any(is_canary));
}

#[test]
fn a_side_loses_its_share_if_it_is_unreachable_but_not_if_it_is_slow() {
    let target = with_canaries(10);
    let pick = || target.pick(Selection::default(), &[], Affinity::default()).expect("one is free").name();
    let share = || (0..100).filter(|_| is_canary(pick())).count();
    target.endpoints.iter().for_each(|endpoint| target.note_timeout(endpoint));
    assert_eq!(share(), 10);
    target.endpoints[..2].iter().for_each(|endpoint| endpoint.failed());
    assert_eq!(share(), 0);
}

#[test]
fn a_broken_certificate_does_not_replace_a_good_one() {
    let made = rcgen::generate_simple_self_signed(vec!["a.example".to_owned()]).expect("a certificate");
    let good = made.cert.pem() + &made.signing_key.serialize_pem();
    let tls = v1::IngressTls { secret_name: "site".to_owned(), ..Default::default() };
    let rule = v1::IngressRule { host: "a.example".to_owned(), ..Default::default() };
    let spec = v1::IngressSpec { name: "web".to_owned(), rules: vec![rule], tls: Some(tls), ..Default::default() };
    let entry = v1::IngressEntry { spec: Some(spec), ..Default::default() };
    let wire = |pem: &str| v1::IngressConfig {
        ingresses: vec![entry.clone()],
        secrets: [("site".to_owned(), pem.as_bytes().to_vec())].into(),
        ..Default::default()
    };
    let (first, problems) = Config::new(&wire(&good), &Config::default());
    assert!(first.certificate("a.example").is_some() && problems.is_empty(), "{problems:?}");
    let (second, problems) = Config::new(&wire("junk"), &first);
    assert!(second.certificate("a.example").is_some());
    assert_eq!(problems, ["ingress web: secret site: it contains no certificate in PEM"]);
}

#[test]
fn a_certificate_serves_only_the_hosts_of_its_own_stack() {
    let (mut wire, mut expected) = (v1::IngressConfig::default(), Vec::new());
    // The older ingress's certificate has the other one's host too.
    for (stack, names) in [("staging", ["staging.a.example", "prod.a.example"]), ("prod", ["*.a.example", "a.example"])]
    {
        let made = rcgen::generate_simple_self_signed(names.map(String::from)).expect("a certificate");
        let (name, host) = (format!("{stack}/site"), format!("{stack}.a.example"));
        wire.secrets.insert(name.clone(), (made.cert.pem() + &made.signing_key.serialize_pem()).into());
        let tls = Some(v1::IngressTls { secret_name: name.clone(), ..Default::default() });
        let rules = vec![v1::IngressRule { host: host.clone(), ..Default::default() }];
        let spec = Some(v1::IngressSpec { name, rules, tls, ..Default::default() });
        wire.ingresses.push(v1::IngressEntry { spec, ..Default::default() });
        expected.push((host, made.cert));
    }
    let (config, _) = Config::new(&wire, &Config::default());
    for (host, certificate) in expected {
        assert_eq!(config.certificate(&host).expect("served").1.cert[0], *certificate.der(), "{host}");
    }
}

#[test]
fn rules_for_all_hosts_leave_those_of_other_stacks_alone() {
    let ingress = |(name, host, path): (&str, &str, &str)| {
        let paths = vec![v1::IngressPath { path: path.to_owned(), ..Default::default() }];
        let rules = vec![v1::IngressRule { host: host.to_owned(), paths }];
        let tls = host.is_empty().then(v1::IngressTls::default);
        let spec = Some(v1::IngressSpec { name: name.to_owned(), rules, tls, ..Default::default() });
        v1::IngressEntry { spec, ..Default::default() }
    };
    let rules =
        [("test/all", "", "/"), ("test/api", "a.test", "/api"), ("prod/api", "*.prod", "/api"), ("api", "b", "/api")];
    let wire = v1::IngressConfig { ingresses: rules.map(ingress).into(), ..Default::default() };
    let (config, _) = Config::new(&wire, &Config::default());
    for (host, falls_through) in [("a.test", true), ("unknown", true), ("a.prod", false), ("b", false)] {
        let is_routed = |path| config.route(host, path, &Request::new(())).is_some();
        assert_eq!(["/api", "/"].map(is_routed), [true, falls_through], "{host}");
        assert_eq!(config.tls_host(host).is_some(), falls_through, "{host}");
    }
}

#[test]
fn failures_of_an_unready_container_are_forgotten_when_it_is_ready() {
    let mut config = Config::default();
    let available = [false, false, true, true].map(|healthy| {
        let endpoints = vec![v1::Endpoint { addresses: vec!["192.0.2.1".to_owned()], healthy, ..Default::default() }];
        let services = [v1::ServiceEntry { serve_unready: true, endpoints, ..Default::default() }];
        let mut next = Config { samples: config.samples.next(&services, Instant::now()), ..Config::default() };
        let (_, endpoint) = next.endpoints(&services[0], 80, &config).remove(0);
        config = next;
        let is_available = endpoint.is_available();
        endpoint.failed();
        is_available
    });
    assert_eq!(available, [true, false, true, false]);
}
