use super::*;
use crate::{
    clock::Timestamp,
    state::{
        Certification, Change, Expected, Status, TlsCertificate,
        fixtures::{apply, container, founded, node, put, service},
    },
};

/// A state, its directory, and what an agent was sent of it.
struct World {
    state: State,
    directory: Directory,
    position: Option<Position>,
    /// The addresses of each service's endpoints, by the service's id.
    heard: BTreeMap<String, Vec<String>>,
}

impl World {
    fn apply(&mut self, changes: Vec<Change>) -> usize {
        let before = self.state.clone();
        assert!(apply(&mut self.state, changes).iter().all(Result::is_ok));
        self.directory.update(&before, &self.state);
        let mut count = 0;
        for part in self.directory.updates_since(self.position) {
            if part.complete {
                self.heard.clear();
            }
            for entry in &part.services {
                let addresses = entry.endpoints.iter().flat_map(|endpoint| endpoint.addresses.clone()).collect();
                self.heard.insert(entry.id.clone(), addresses);
            }
            for id in &part.removed_services {
                self.heard.remove(id);
            }
            count += objects(&part);
        }
        self.position = Some(self.directory.position());
        count
    }
}

fn objects(part: &v1::NetworkUpdate) -> usize {
    part.services.len() + part.removed_services.len() + part.nodes.len() + part.removed_nodes.len()
}

fn running(id: &str, address: &str) -> Change {
    let addresses = vec![address.parse().expect("an address")];
    let status = Status { addresses, ..Status::new(ContainerState::Running, "", Timestamp(3)) };
    Change::Observe { id: id.into(), node: "n".into(), status: Box::new(status) }
}

#[test]
fn agents_receive_only_changed_network_entries() {
    let mut world = World { state: founded(), directory: Directory::default(), position: None, heard: BTreeMap::new() };
    let web = service("web", "web", 1);
    let begin = vec![put(web.clone()), put(service("db", "db", 1)), Change::PutNode(Box::new(node("n", 1, 1)))];
    assert_eq!(world.apply(begin), 3);
    let mut moved = node("n", 1, 1);
    moved.description.address = Some("192.0.2.7".parse().expect("an address"));
    assert_eq!(world.apply(vec![Change::PutNode(Box::new(moved.clone()))]), 1);
    assert_eq!(world.apply(vec![Change::PutNode(Box::new(moved))]), 0, "as it was");
    let made = vec![
        Change::CreateContainer(Box::new(container("c", &web, 1, 1))),
        Change::Assign { id: "c".into(), node: "n".into(), at: Timestamp(2) },
    ];
    assert_eq!(world.apply(made), 0, "nothing to reach yet");
    assert_eq!(world.apply(vec![running("c", "10.128.0.2")]), 1);
    assert_eq!(world.heard["web"], ["10.128.0.2"]);
    // Containers on a node that is down are not endpoints, whatever their status in the state.
    let down = |world: &mut World, nodes: &[&str]| {
        let nodes = nodes.iter().map(|node| (*node).into()).collect();
        world.directory.set_down(&world.state.clone(), nodes);
        world.apply(Vec::new())
    };
    assert_eq!(down(&mut world, &["n"]), 1);
    assert!(world.heard["web"].is_empty());
    assert_eq!(down(&mut world, &["n"]), 0);
    assert_eq!(down(&mut world, &[]), 1);
    assert_eq!(world.heard["web"], ["10.128.0.2"]);
    assert!(world.heard["db"].is_empty());
    assert_eq!(world.apply(vec![Change::Remove { id: "c".into() }]), 1, "it leaves before it is stopped");
    assert!(world.heard["web"].is_empty());
    world.apply(vec![Change::DeleteService { id: "web".into(), expected: Expected::Any, ports_stay: true }]);
    assert!(!world.heard.contains_key("web"));
    assert_eq!(world.apply(vec![Change::DeleteNode { id: "n".into() }]), 1);
}

#[test]
fn with_stacks_a_container_is_listed_until_it_has_ended() {
    let mut world = World { state: founded(), directory: Directory::default(), position: None, heard: BTreeMap::new() };
    let web = service("web", "web", 1);
    let others = |world: &World| world.directory.services[&web.id].other_addresses.clone();
    world.apply(vec![
        put(web.clone()),
        Change::PutNode(Box::new(node("n", 1, 1))),
        Change::CreateContainer(Box::new(container("c", &web, 1, 1))),
        Change::Assign { id: "c".into(), node: "n".into(), at: Timestamp(2) },
        running("c", "10.128.0.2"),
        Change::Remove { id: "c".into() },
    ]);
    assert!(others(&world).is_empty(), "no node needs them");
    let db = Service { stack: "prod".parse().expect("valid"), ..service("db", "db", 1) };
    world.apply(vec![put(db.clone())]);
    assert_eq!(world.directory.services[&db.id].name, "prod/db");
    assert_eq!(others(&world), ["10.128.0.2"]);
    let addresses = vec![[10, 128, 0, 2].into()];
    let status = Box::new(Status { addresses, ..Status::new(ContainerState::Shutdown, "", Timestamp(4)) });
    world.apply(vec![Change::Observe { id: "c".into(), node: "n".into(), status }]);
    assert!(others(&world).is_empty());
}

#[test]
fn containers_of_jobs_are_isolated_but_are_no_endpoints() {
    let mut state = founded();
    let mut report = service("report", "report", 1);
    apply(
        &mut state,
        [
            put(report.clone()),
            Change::PutNode(Box::new(node("n", 1, 1))),
            Change::CreateContainer(Box::new(container("c", &report, 1, 1))),
            Change::Assign { id: "c".into(), node: "n".into(), at: Timestamp(2) },
            running("c", "10.128.0.2"),
        ],
    );
    report.spec.mode = Mode::Job;
    let entry = service_entry(&state, &report, &BTreeSet::new());
    assert!(entry.endpoints.is_empty() && entry.virtual_addresses.is_empty(), "{entry:?}");
    assert_eq!(other_addresses(&state, &report, &entry), ["10.128.0.2"]);
}

#[test]
fn older_agents_see_a_loopback_port_as_not_published() {
    let unpublished = v1::Port { name: "http".to_owned(), container_port: 80, ..Default::default() };
    let mut web = service("web", "web", 1);
    web.spec.ports = vec![v1::Port { host_ip: "127.0.0.1".to_owned(), host_port: 8081, ..unpublished.clone() }];
    let entry = service_entry(&founded(), &web, &BTreeSet::new());
    assert_eq!((entry.ports, entry.loopback_ports), (vec![unpublished], web.spec.ports.clone()));
}

#[test]
fn endpoints_in_the_host_network_follow_their_nodes_address() {
    let mut world = World { state: founded(), directory: Directory::default(), position: None, heard: BTreeMap::new() };
    let mut web = service("web", "web", 1);
    Arc::make_mut(&mut web.spec.container).set_network(v1::NetworkMode::Host);
    let node_at = |address: &str| {
        let mut node = node("n", 1, 1);
        node.description.address = address.parse().ok();
        Change::PutNode(Box::new(node))
    };
    let status = Box::new(Status::new(ContainerState::Running, "", Timestamp(3)));
    world.apply(vec![
        put(web.clone()),
        node_at("192.0.2.1"),
        Change::CreateContainer(Box::new(container("c", &web, 1, 1))),
        Change::Assign { id: "c".into(), node: "n".into(), at: Timestamp(2) },
        Change::Observe { id: "c".into(), node: "n".into(), status },
    ]);
    assert_eq!(world.heard["web"], ["192.0.2.1"]);
    world.apply(vec![node_at("192.0.2.2")]);
    assert_eq!(world.heard["web"], ["192.0.2.2"]);
}

#[test]
fn nodes_answer_the_challenges_of_certificates() {
    let (mut state, mut directory) = (founded(), Directory::default());
    let mut sent = |change: Change| {
        let (before, position) = (state.clone(), directory.position());
        assert!(apply(&mut state, [change]).iter().all(Result::is_ok));
        directory.update(&before, &state);
        let parts: Vec<_> = directory.updates_since(Some(position)).collect();
        let ingresses: Vec<_> = parts.iter().flat_map(|part| part.ingresses.clone()).collect();
        (ingresses, parts.iter().map(|part| part.removed_ingresses.len()).sum::<usize>())
    };
    let certificate = TlsCertificate {
        id: "c".into(),
        stack: Stack::DEFAULT,
        version: 0,
        name: "shop".to_owned(),
        labels: BTreeMap::new(),
        created_at: Timestamp(1),
        updated_at: Timestamp(1),
        hosts: BTreeSet::from(["a.example".to_owned()]),
        email: String::new(),
        certification: Certification::default(),
    };
    let put = Change::PutCertificate { certificate: Box::new(certificate), secret: None, expected: Expected::Absent };
    assert_eq!(sent(put), (Vec::new(), 0));
    let tls = v1::IngressTls { secret_name: "shop".to_owned(), ..Default::default() };
    let ingress = Ingress {
        id: "i".into(),
        stack: Stack::DEFAULT,
        version: 0,
        created_at: Timestamp(1),
        updated_at: Timestamp(1),
        spec: v1::IngressSpec { name: "site".to_owned(), tls: Some(tls), ..Default::default() },
        is_paused_by_operator: false,
        certification: Certification::default(),
    };
    let (ingresses, _) = sent(Change::PutIngress { ingress: Box::new(ingress), expected: Expected::Absent });
    let is_from_acme = |entry: &v1::IngressEntry| entry.spec.as_ref()?.tls.as_ref().map(|tls| tls.auto_issue);
    assert_eq!(ingresses.iter().map(is_from_acme).collect::<Vec<_>>(), [Some(true)]);
    let requested = |challenges: &[&str]| Change::SetCertification {
        id: "c".into(),
        certification: Box::new(Certification {
            challenges: challenges.iter().map(|token| ((*token).to_owned(), "answer".to_owned())).collect(),
            ..Certification::default()
        }),
    };
    let (ingresses, _) = sent(requested(&["token"]));
    assert_eq!(ingresses.len(), 1);
    assert_eq!(ingresses[0].challenges.get("token").map(String::as_str), Some("answer"));
    assert_eq!(sent(requested(&[])), (Vec::new(), 1));
}

#[test]
fn an_agent_too_far_behind_gets_a_full_update() {
    let mut directory = Directory::default();
    let mut state = founded();
    for i in 0..TOMBSTONES + 5 {
        let before = state.clone();
        let id = format!("s{i}");
        apply(&mut state, [put(service(&id, &id, 1))]);
        directory.update(&before, &state);
        let before = state.clone();
        apply(
            &mut state,
            [Change::DeleteService { id: id.as_str().into(), expected: Expected::Any, ports_stay: true }],
        );
        directory.update(&before, &state);
    }
    assert_eq!(directory.latest.len(), TOMBSTONES);
    let all: Vec<_> = directory.updates_since(Some(1)).collect();
    let version = directory.position();
    assert_eq!(all, [v1::NetworkUpdate { complete: true, version, ..Default::default() }], "nothing is left");
    let updates: Vec<_> = directory.updates_since(Some(directory.position() - 2)).collect();
    assert_eq!(updates.len(), 1);
    assert_eq!((updates[0].complete, updates[0].removed_services.len()), (false, 1));
    assert_eq!(directory.updates_since(Some(directory.position())).next(), None);
}

#[test]
fn large_network_updates_are_sent_in_parts() {
    let (mut directory, mut state) = (Directory::default(), founded());
    let before = state.clone();
    let name = |i: usize| format!("service-with-a-long-name-{i:04}");
    apply(&mut state, (0..1000).map(|i| put(service(&name(i), &name(i), 1))));
    directory.update(&before, &state);
    for since in [None, Some(0)] {
        let parts: Vec<_> = directory.updates_since(since).collect();
        let (last, others) = parts.split_last().expect("parts");
        assert!(others.len() > 3 && others.iter().all(|part| part.more) && !last.more);
        assert!(parts.iter().all(|part| prost::Message::encoded_len(part) < 2 * PART));
        assert_eq!(parts.iter().position(|part| part.complete), since.is_none().then_some(0));
        assert!(parts[1..].iter().all(|part| !part.complete));
        let mut names: Vec<_> = parts.iter().flat_map(|part| &part.services).map(|entry| entry.name.clone()).collect();
        names.sort();
        assert_eq!(names, (0..1000).map(name).collect::<Vec<_>>(), "each once");
    }
}
