use super::*;

fn service(name: &str, address: &str, allow_from: &[&str]) -> v1::ServiceEntry {
    v1::ServiceEntry {
        id: name.to_owned(),
        name: name.to_owned(),
        endpoints: vec![v1::Endpoint { addresses: vec![address.to_owned()], ..Default::default() }],
        allow_from: allow_from.iter().map(|entry| (*entry).to_owned()).collect(),
        ..Default::default()
    }
}

fn tables(services: impl IntoIterator<Item = v1::ServiceEntry>) -> Tables {
    Tables { services: services.into_iter().map(|entry| (entry.id.clone(), entry)).collect(), ..Tables::default() }
}

/// Returns a node's only container, which has the address 10.128.0.2.
fn local(service: &str) -> LocalServices {
    [([10, 128, 0, 2].into(), service.to_owned())].into()
}

fn render(tables: &Tables, local: &LocalServices) -> Rules {
    let [subnets, cluster] = ["10.128.0.0/24", "10.128.0.0/10"].map(|net| vec![net.parse().expect("a network")]);
    let mut rules = Rules::default();
    add(&mut rules, &Addressing { subnets, cluster, ..Addressing::default() }, tables, local, None);
    rules
}

fn elements<'a>(rules: &'a Rules, set: &str) -> Vec<&'a String> {
    rules.elements.get(set).into_iter().flat_map(BTreeMap::values).collect()
}

#[test]
fn only_a_stack_besides_default_needs_rules() {
    let is_needed = |listed, running| is_needed(&tables([service(listed, "10.128.1.2", &[])]), &local(running));
    assert_eq!([is_needed("db", "web"), is_needed("prod/db", "web"), is_needed("db", "prod/web")], [false, true, true]);
}

#[test]
fn rules_grow_with_services_and_not_with_their_pairs() {
    let size = |stacks: usize, services: usize| {
        let entry = |i| {
            let address = format!("10.129.{}.{}", i / 200, i % 200 + 2);
            service(&format!("s{}/web{i}", i % stacks), &address, &["s0", "s1/web1"])
        };
        let rules = render(&tables((0..services).map(entry)), &LocalServices::new());
        rules.chains.values().flatten().count() + rules.elements.values().flatten().count() + rules.sets.len()
    };
    for (stacks, services) in [(2, 100), (2, 1000), (1000, 1000)] {
        let size = size(stacks, services);
        assert!((5 * services..8 * services).contains(&size), "{size} for {services} services in {stacks} stacks");
    }
}

#[test]
fn a_new_container_only_adds_elements() {
    let tables = tables([service("prod/db", "10.128.1.2", &[]), service("staging/db", "10.128.1.3", &[])]);
    let diff = render(&tables, &LocalServices::new()).diff(&render(&tables, &local("prod/web")));
    let expected = "add element inet warren servers4 { 10.128.0.2 : jump to4-prod }\n\
                    add element inet warren from4-prod { 10.128.0.2 }\n";
    assert_eq!(diff.as_deref(), Some(expected));
}

#[test]
fn a_reused_local_address_has_only_the_stack_of_its_new_container() {
    let stale = tables([service("prod/db", "10.128.0.2", &["*"]), service("prod/web", "10.128.0.3", &[])]);
    let rules = render(&stale, &local("staging/db"));
    assert_eq!(elements(&rules, "servers4"), ["10.128.0.2 : jump to4-staging"]);
    assert!(!rules.to_string().contains("prod"), "{rules}");
}

#[test]
fn an_unknown_form_of_allow_from_allows_nothing() {
    let rules = render(&tables([service("prod/db", "10.128.1.2", &["10.0.0.0/8"])]), &LocalServices::new());
    assert_eq!(rules.chains["to4-prod/db"], ["ct original ip saddr @from4-prod accept"]);
}

#[test]
fn only_ports_that_other_nodes_forward_are_open() {
    let port = |container_port, host_port| v1::Port { container_port, host_port, ..Default::default() };
    let mut web = service("prod/web", "10.128.0.2", &[]);
    let in_host_mode = v1::Port { publish_mode: v1::PublishMode::Host.into(), ..port(82, 8082) };
    web.ports = vec![port(80, 8080), port(81, 0), in_host_mode];
    web.loopback_ports = vec![v1::Port { host_ip: "127.0.0.1".to_owned(), ..port(81, 8081) }];
    assert_eq!(elements(&render(&tables([web]), &local("prod/web")), "open4"), ["10.128.0.2 . tcp . 80"]);
}

#[test]
fn networks_change_no_rules_of_other_stacks() {
    let db = v1::ServiceEntry { networks: vec!["back".to_owned()], ..service("prod/db", "10.128.1.2", &[]) };
    let rules = render(&tables([db, service("staging/db", "10.128.1.3", &[])]), &local("staging/web"));
    assert_eq!(Vec::from_iter(rules.sets.keys()), ["from4-staging", "in4-prod/back"]);
    assert_eq!(Vec::from_iter(rules.chains.keys()), ["between4", "isolation", "to4-prod/db", "to4-staging"]);
}
