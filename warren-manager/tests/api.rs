//! Tests the API of a manager in this process: pagination, watches, compare-and-swap, and a scripted agent.

use std::time::Duration;

use tempfile::TempDir;
use tokio_stream::{StreamExt as _, wrappers::ReceiverStream};
use tokio_util::sync::CancellationToken;
use tonic::{Code, Streaming, transport::Channel};
use warren_manager::{BlobOptions, Options, Policy, acme, control::liveness, core::Networks};
use warren_pki::Dialer;
use warren_proto::v1::{
    self, agent_message, certificates_client::CertificatesClient, containers_client::ContainersClient,
    dispatcher_client::DispatcherClient, ingresses_client::IngressesClient, manager_message, nodes_client::NodesClient,
    service_spec::Mode, services_client::ServicesClient, watch_containers_response::Change,
};

use crate::ports::free_port;

struct Manager {
    channel: Channel,
    shutdown: CancellationToken,
    task: tokio::task::JoinHandle<()>,
    _directory: TempDir,
}

impl Manager {
    async fn start() -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let socket = directory.path().join("w.sock");
        let address = format!("127.0.0.1:{}", free_port());
        let options = Options {
            hostname: "machine".to_owned(),
            data_dir: directory.path().join("data"),
            listen_addr: address.parse().expect("an address"),
            advertise_addr: None,
            bootstrap: true,
            socket: socket.clone(),
            metrics_addr: format!("127.0.0.1:{}", free_port()).parse().expect("an address"),
            unlock_key: None,
            snapshot_after: 1000,
            snapshot_after_bytes: 64 << 20,
            profile: warren_raft::Profile::Lan,
            newest_schema: warren_manager::state::SCHEMA,
            liveness: liveness::HeartbeatOptions {
                heartbeat: Duration::from_millis(100),
                tolerated: 5,
                ..liveness::HeartbeatOptions::default()
            },
            policy: Policy::default(),
            acme: acme::Options::default(),
            blobs: BlobOptions::default(),
            overlay: Default::default(),
            networks: Networks::default(),
            registries: warren_registry::Options::default(),
            telemetry: warren_telemetry::Options::default(),
        };
        let shutdown = CancellationToken::new();
        let (started, serving) = tokio::sync::oneshot::channel();
        let token = shutdown.clone();
        let task = tokio::spawn(async move {
            let outcome = warren_manager::run(options, token, || started.send(()).expect("the test waits")).await;
            outcome.expect("the manager starts");
        });
        serving.await.expect("the manager serves");
        let channel = Dialer::socket(socket).expect("a path").connect().await.expect("it answers");
        Self { channel, shutdown, task, _directory: directory }
    }

    fn services(&self) -> ServicesClient<Channel> {
        ServicesClient::new(self.channel.clone())
    }

    fn containers(&self) -> ContainersClient<Channel> {
        ContainersClient::new(self.channel.clone())
    }

    async fn stop(self) {
        self.shutdown.cancel();
        self.task.await.expect("it ends");
    }

    async fn create(&self, name: &str, replicas: i64) -> v1::Service {
        let request = v1::CreateServiceRequest { spec: Some(spec(name, replicas)), ..Default::default() };
        self.services().create_service(request).await.expect("created").into_inner().service.expect("a service")
    }
}

fn spec(name: &str, replicas: i64) -> v1::ServiceSpec {
    v1::ServiceSpec {
        name: name.to_owned(),
        mode: Some(Mode::Replicated(v1::Replicated { replicas })),
        container: Some(v1::ContainerSpec {
            image: "demo".to_owned(),
            pull_policy: v1::PullPolicy::Never.into(),
            ..Default::default()
        }),
        ..Default::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_are_paginated_and_id_prefixes_resolve() {
    let manager = Manager::start().await;
    for i in 0..7 {
        manager.create(&format!("s-{i}"), 0).await;
    }
    let (mut names, mut page_token) = (Vec::new(), String::new());
    loop {
        let request = v1::ListServicesRequest { page_size: 3, page_token, ..Default::default() };
        let page = manager.services().list_services(request).await.expect("a page").into_inner();
        assert!(page.services.len() <= 3);
        names.extend(page.services.into_iter().filter_map(|service| service.spec).map(|spec| spec.name));
        page_token = page.next_page_token;
        if page_token.is_empty() {
            break;
        }
    }
    assert_eq!(names, ["s-0", "s-1", "s-2", "s-3", "s-4", "s-5", "s-6"]);
    let bad = v1::ListServicesRequest { page_size: 3, page_token: "nonsense".to_owned(), ..Default::default() };
    assert_eq!(manager.services().list_services(bad).await.expect_err("refused").code(), Code::InvalidArgument);

    let known = manager.create("by-prefix", 0).await;
    let get = |name: &str| v1::GetServiceRequest { service: name.to_owned(), applied: false };
    let found = manager.services().get_service(get(&known.id[..20])).await.expect("found").into_inner();
    assert_eq!(found.service.map(|service| service.id), Some(known.id));
    let ambiguous = manager.services().get_service(get("")).await.expect_err("nothing is named so");
    assert_eq!(ambiguous.code(), Code::NotFound);
    manager.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_second_update_of_a_version_is_rejected() {
    let manager = Manager::start().await;
    let seen = manager.create("web", 0).await;
    let update = |replicas| v1::UpdateServiceRequest {
        service: "web".to_owned(),
        spec: Some(spec("web", replicas)),
        version: seen.version,
        request_id: String::new(),
        ..Default::default()
    };
    manager.services().update_service(update(1)).await.expect("the first");
    let second = manager.services().update_service(update(2)).await.expect_err("the second");
    assert_eq!(second.code(), Code::Aborted);
    // A retry with the same request id is the same request.
    let request =
        v1::CreateServiceRequest { spec: Some(spec("once", 0)), request_id: "r-1".to_owned(), ..Default::default() };
    let first = manager.services().create_service(request.clone()).await.expect("created").into_inner();
    let again = manager.services().create_service(request).await.expect("answered").into_inner();
    assert_eq!(first, again);
    manager.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_drops_host_ip_does_not_open_a_loopback_port() {
    let manager = Manager::start().await;
    let web = |replicas, host_ip: &str| {
        let open = v1::Port { container_port: 80, host_port: 8080, ..Default::default() };
        let udp = v1::Port { host_port: 8081, protocol: v1::Protocol::Udp.into(), ..open.clone() };
        let local = v1::Port { host_port: 8081, host_ip: host_ip.to_owned(), ..open.clone() };
        Some(v1::ServiceSpec { ports: vec![local, udp, open], ..spec("web", replicas) })
    };
    let apply = async |spec: Option<v1::ServiceSpec>| {
        let objects = vec![v1::Object { spec: spec.map(v1::object::Spec::Service) }];
        let mut stacks = v1::stacks_client::StacksClient::new(manager.channel.clone());
        stacks.apply(v1::ApplyRequest { objects, ..Default::default() }).await
    };
    let update = |spec| v1::UpdateServiceRequest { service: "web".to_owned(), spec, ..Default::default() };
    let host_ips = async || {
        let request = v1::GetServiceRequest { service: "web".to_owned(), applied: false };
        let service = manager.services().get_service(request).await.expect("found").into_inner().service;
        Vec::from_iter(
            service.and_then(|service| service.spec).expect("a spec").ports.into_iter().map(|port| port.host_ip),
        )
    };
    apply(web(0, "127.0.0.1")).await.expect("created");
    manager.services().update_service(update(web(2, ""))).await.expect("scaled");
    assert_eq!(host_ips().await, ["127.0.0.1", "", ""]);
    manager.services().update_service(update(web(2, "0.0.0.0"))).await.expect("opened on purpose");
    assert_eq!(host_ips().await, ["", "", ""]);
    manager.services().update_service(update(web(2, "127.0.0.2"))).await.expect("moved");
    assert_eq!(host_ips().await, ["127.0.0.2", "", ""]);
    apply(web(2, "")).await.expect("opened by a manifest");
    assert_eq!(host_ips().await, ["", "", ""]);
    manager.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_uploaded_certificate_is_checked_and_can_be_replaced() {
    let manager = Manager::start().await;
    let mut api = CertificatesClient::new(manager.channel.clone());
    let made = || rcgen::generate_simple_self_signed(vec!["a.example".to_owned()]).expect("a certificate");
    let (own, other) = (made(), made());
    let spec = |certificate: String, private_key: String| v1::TlsCertificateSpec {
        name: "shop".to_owned(),
        certificate: certificate.into_bytes(),
        private_key: private_key.into_bytes(),
        ..Default::default()
    };
    let create = |spec| v1::CreateTlsCertificateRequest { spec: Some(spec), ..Default::default() };
    let mut expired = rcgen::CertificateParams::new(vec!["a.example".to_owned()]).expect("valid");
    expired.not_after = rcgen::date_time_ymd(2020, 1, 1);
    let expired = expired.self_signed(&own.signing_key).expect("signed").pem();
    for (certificate, key, why) in [
        (own.cert.pem(), other.signing_key.serialize_pem(), "spec.private_key: is for another certificate"),
        (expired, own.signing_key.serialize_pem(), "spec.certificate: has expired"),
        (own.cert.pem(), String::new(), "spec.private_key: is missing"),
    ] {
        let refused = api.create_tls_certificate(create(spec(certificate, key))).await.expect_err(why);
        assert_eq!((refused.code(), refused.message()), (Code::InvalidArgument, why));
    }

    let first = spec(own.cert.pem(), own.signing_key.serialize_pem());
    let created = api.create_tls_certificate(create(first.clone())).await.expect("created").into_inner();
    let created = created.certificate.expect("a certificate");
    assert_eq!((created.valid_hosts.as_slice(), created.problems.len()), (&["a.example".to_owned()][..], 0));
    let shown = created.spec.as_ref().expect("a spec");
    assert!(shown.private_key.is_empty() && shown.certificate.is_empty());
    let again = api.create_tls_certificate(create(first.clone())).await.expect_err("the name is taken");
    assert_eq!(again.code(), Code::AlreadyExists);

    manager.create("web", 0).await;
    let backend = Some(v1::IngressBackend { service_name: "web".to_owned(), port: 80, weight: None });
    let path = v1::IngressPath { path: "/".to_owned(), backend, ..Default::default() };
    let ingress = v1::IngressSpec {
        name: "site".to_owned(),
        rules: vec![v1::IngressRule { host: "a.example".to_owned(), paths: vec![path] }],
        tls: Some(v1::IngressTls { secret_name: "shop".to_owned(), ..Default::default() }),
        ..Default::default()
    };
    let request = v1::CreateIngressRequest { spec: Some(ingress), ..Default::default() };
    let shown = IngressesClient::new(manager.channel.clone()).create_ingress(request).await.expect("created");
    let shown = shown.into_inner().ingress.expect("an ingress");
    assert!(shown.certificate_not_after.is_some() && shown.certificate_not_after == created.not_after, "{shown:?}");

    let update = |spec| v1::UpdateTlsCertificateRequest {
        certificate: "shop".to_owned(),
        spec: Some(spec),
        version: created.version,
        request_id: String::new(),
    };
    let same = api.update_tls_certificate(update(first)).await.expect("it is the same").into_inner();
    assert_eq!(same.certificate.map(|it| (it.version, it.used_by)), Some((created.version, vec!["site".to_owned()])));
    let second = spec(other.cert.pem(), other.signing_key.serialize_pem());
    let replaced = api.update_tls_certificate(update(second.clone())).await.expect("replaced").into_inner();
    assert!(replaced.certificate.is_some_and(|it| it.id == created.id && it.version > created.version));
    let late = spec(own.cert.pem(), own.signing_key.serialize_pem());
    assert_eq!(api.update_tls_certificate(update(late)).await.expect_err("too late").code(), Code::Aborted);

    let delete = v1::DeleteTlsCertificateRequest { certificate: "shop".to_owned(), request_id: String::new() };
    let refused = api.delete_tls_certificate(delete).await.expect_err("it is in use");
    assert_eq!(refused.code(), Code::FailedPrecondition);
    manager.stop().await;
}

/// A scripted agent that speaks the protocol.
struct Agent {
    sender: tokio::sync::mpsc::Sender<v1::AgentMessage>,
    incoming: Streaming<v1::ManagerMessage>,
}

impl Agent {
    async fn connect(manager: &Manager, id: &str) -> Self {
        let description = v1::NodeDescription {
            hostname: id.to_owned(),
            resources: Some(v1::ResourceAmounts { cpu_millis: 1000, memory_bytes: 1 << 30 }),
            ..Default::default()
        };
        let request =
            v1::RegisterNodeRequest { node_id: id.to_owned(), description: Some(description), ..Default::default() };
        NodesClient::new(manager.channel.clone()).register_node(request).await.expect("registered");
        let (sender, outgoing) = tokio::sync::mpsc::channel(16);
        let hello = v1::Hello {
            node_id: id.to_owned(),
            boot_id: "b".to_owned(),
            schema: warren_manager::state::SCHEMA,
            ..Default::default()
        };
        let hello = v1::AgentMessage { message: Some(agent_message::Message::Hello(hello)) };
        sender.send(hello).await.expect("open");
        let session = DispatcherClient::new(manager.channel.clone()).session(ReceiverStream::new(outgoing)).await;
        let mut agent = Self { sender, incoming: session.expect("a session").into_inner() };
        let first = agent.incoming.next().await.expect("open").expect("a message").message;
        assert!(matches!(first, Some(manager_message::Message::Welcome(_))), "{first:?}");
        agent
    }

    async fn assignments(&mut self) -> v1::Assignments {
        loop {
            let message = tokio::time::timeout(Duration::from_secs(60), self.incoming.next()).await;
            match message.expect("in time").expect("open").expect("a message").message {
                Some(manager_message::Message::Assignments(assignments)) => return assignments,
                _ => continue,
            }
        }
    }

    async fn report(&self, id: &str, state: v1::ContainerState) {
        let status = v1::ContainerStatus { state: state.into(), ..Default::default() };
        let statuses = vec![v1::ReportedStatus { container_id: id.to_owned(), status: Some(status) }];
        let message = agent_message::Message::Status(v1::StatusReport { statuses, sent_at: None });
        self.sender.send(v1::AgentMessage { message: Some(message) }).await.expect("open");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn agents_get_all_assignments_and_then_changes() {
    let manager = Manager::start().await;
    let mut agent = Agent::connect(&manager, "node1").await;
    let first = agent.assignments().await;
    assert_eq!((first.kind(), first.changed.len()), (v1::AssignmentKind::Complete, 0));

    manager.create("web", 2).await;
    let mut assigned = Vec::new();
    let mut at = first.results_in;
    while assigned.len() < 2 {
        let next = agent.assignments().await;
        assert_eq!((next.kind(), next.applies_to), (v1::AssignmentKind::Incremental, at));
        at = next.results_in;
        assigned.extend(next.changed);
    }
    for assignment in &assigned {
        assert_eq!(assignment.desired_state(), v1::ContainerState::Running);
        agent.report(&assignment.container_id, v1::ContainerState::Running).await;
    }
    let delete = v1::DeleteServiceRequest { service: "web".to_owned(), request_id: String::new() };
    manager.services().delete_service(delete).await.expect("deleted");
    let mut leaving = Vec::new();
    while leaving.len() < 2 {
        leaving.extend(agent.assignments().await.changed);
    }
    // Each container stays assigned until the agent has reported its end.
    for assignment in &leaving {
        assert_eq!(assignment.desired_state(), v1::ContainerState::Removed);
        agent.report(&assignment.container_id, v1::ContainerState::Shutdown).await;
    }
    let mut removed = Vec::new();
    while removed.len() < 2 {
        removed.extend(agent.assignments().await.removed);
    }
    // Sessions of nodes that are not registered are refused.
    let (sender, outgoing) = tokio::sync::mpsc::channel(1);
    let hello = v1::Hello {
        node_id: "stranger".to_owned(),
        boot_id: String::new(),
        schema: warren_manager::state::SCHEMA,
        ..Default::default()
    };
    let hello = v1::AgentMessage { message: Some(agent_message::Message::Hello(hello)) };
    sender.send(hello).await.expect("open");
    let refused = DispatcherClient::new(manager.channel.clone()).session(ReceiverStream::new(outgoing)).await;
    assert_eq!(refused.expect_err("refused").code(), Code::NotFound);
    manager.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_oversized_message_ends_the_session_with_a_reason() {
    let manager = Manager::start().await;
    let mut agent = Agent::connect(&manager, "node1").await;
    let _ = agent.assignments().await;
    let status = v1::ContainerStatus { message: "x".repeat(5 << 20), ..Default::default() };
    let statuses = vec![v1::ReportedStatus { container_id: "c".to_owned(), status: Some(status) }];
    let message = agent_message::Message::Status(v1::StatusReport { statuses, sent_at: None });
    agent.sender.send(v1::AgentMessage { message: Some(message) }).await.expect("open");
    let ended = async {
        loop {
            match agent.incoming.next().await {
                Some(Ok(_)) => {}
                Some(Err(status)) => return status,
                None => panic!("it ended without a reason"),
            }
        }
    };
    let status = tokio::time::timeout(Duration::from_secs(60), ended).await.expect("in time");
    assert!(status.message().contains("a message was refused"), "{status:?}");
    // The next session works normally.
    let mut agent = Agent::connect(&manager, "node1").await;
    let _ = agent.assignments().await;
    manager.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_sends_existing_containers_and_every_change() {
    let manager = Manager::start().await;
    manager.create("web", 1).await;
    let mut agent = Agent::connect(&manager, "node1").await;
    let assignment = loop {
        if let Some(assignment) = agent.assignments().await.changed.pop() {
            break assignment;
        }
    };
    let listed = manager.containers().list_containers(v1::ListContainersRequest::default()).await.expect("a list");
    let revision = listed.into_inner().revision;
    let watch = async |since_revision| {
        let request = v1::WatchContainersRequest { service: String::new(), since_revision, ..Default::default() };
        manager.containers().watch_containers(request).await.map(tonic::Response::into_inner)
    };
    let mut from_start = watch(0).await.expect("a watch");
    let mut from_list = watch(revision).await.expect("a watch");
    let state_of = |response: v1::WatchContainersResponse| match response.change {
        Some(Change::Changed(container)) => (container.id.clone(), container.status.unwrap_or_default().state()),
        other => panic!("not a change: {other:?}"),
    };
    let (id, _) = state_of(from_start.next().await.expect("open").expect("a message"));
    assert_eq!(id, assignment.container_id);

    agent.report(&assignment.container_id, v1::ContainerState::Running).await;
    for watch in [&mut from_start, &mut from_list] {
        loop {
            let response = tokio::time::timeout(Duration::from_secs(60), watch.next()).await;
            let response = response.expect("in time").expect("open").expect("a message");
            assert!(response.revision >= revision);
            if state_of(response).1 == v1::ContainerState::Running {
                break;
            }
        }
    }
    let delete = v1::DeleteServiceRequest { service: "web".to_owned(), request_id: String::new() };
    manager.services().delete_service(delete).await.expect("deleted");
    agent.report(&assignment.container_id, v1::ContainerState::Shutdown).await;
    loop {
        let response = tokio::time::timeout(Duration::from_secs(60), from_list.next()).await;
        if let Some(Change::Deleted(id)) = response.expect("in time").expect("open").expect("a message").change {
            assert_eq!(id, assignment.container_id);
            break;
        }
    }
    manager.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_node_is_down_and_can_be_removed() {
    let manager = Manager::start().await;
    let agent = Agent::connect(&manager, "node1").await;
    let mut nodes = NodesClient::new(manager.channel.clone());
    let remove = || v1::RemoveNodeRequest { node: "node1".to_owned(), ..Default::default() };
    assert_eq!(nodes.remove_node(remove()).await.expect_err("it is up").code(), Code::FailedPrecondition);
    drop(agent);
    until_down(&manager, "node1").await;
    nodes.remove_node(remove()).await.expect("removed");
    assert_eq!(nodes.remove_node(remove()).await.expect_err("gone").code(), Code::NotFound);
    manager.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_request_gets_the_original_response() {
    let manager = Manager::start().await;
    let seen = manager.create("web", 0).await;
    let rename = || v1::UpdateServiceRequest {
        service: "web".to_owned(),
        spec: Some(spec("site", 0)),
        version: seen.version,
        request_id: "rename-1".to_owned(),
        ..Default::default()
    };
    for _ in 0..2 {
        let renamed = manager.services().update_service(rename()).await.expect("renamed").into_inner().service;
        assert_eq!(renamed.and_then(|service| service.spec).map(|spec| spec.name).as_deref(), Some("site"));
    }
    let delete =
        |request_id: &str| v1::DeleteServiceRequest { service: "site".to_owned(), request_id: request_id.to_owned() };
    manager.services().delete_service(delete("delete-1")).await.expect("deleted");
    manager.services().delete_service(delete("delete-1")).await.expect("answered again");
    let another = manager.services().delete_service(delete("delete-2")).await.expect_err("it is gone");
    assert_eq!(another.code(), Code::NotFound);
    manager.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_api_supports_reflection_and_health_checks() {
    use tonic_health::pb::{HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient};
    use tonic_reflection::pb::v1::{
        ServerReflectionRequest, server_reflection_client::ServerReflectionClient,
        server_reflection_request::MessageRequest, server_reflection_response::MessageResponse,
    };

    let manager = Manager::start().await;
    let health = HealthClient::new(manager.channel.clone()).check(HealthCheckRequest::default()).await;
    assert_eq!(health.expect("answered").into_inner().status(), ServingStatus::Serving);

    let ask = |question| ServerReflectionRequest { host: String::new(), message_request: Some(question) };
    let questions = [
        ask(MessageRequest::ListServices(String::new())),
        ask(MessageRequest::FileContainingSymbol("warren.v1.Services.CreateService".to_owned())),
        ask(MessageRequest::FileContainingSymbol("warren.v1.Nothing".to_owned())),
    ];
    let mut client = ServerReflectionClient::new(manager.channel.clone());
    let answers = client.server_reflection_info(tokio_stream::iter(questions)).await.expect("answered").into_inner();
    let answers: Vec<_> = answers.filter_map(|answer| answer.ok()?.message_response).collect().await;
    let Some(MessageResponse::ListServicesResponse(list)) = answers.first() else { panic!("{answers:?}") };
    let services: Vec<&str> = list.service.iter().map(|service| service.name.as_str()).collect();
    for name in ["Services", "Containers", "Nodes", "Cluster", "Dispatcher"] {
        assert!(services.contains(&format!("warren.v1.{name}").as_str()), "{name} is not among {services:?}");
    }
    let Some(MessageResponse::FileDescriptorResponse(file)) = answers.get(1) else { panic!("{answers:?}") };
    let described = file.file_descriptor_proto.iter().any(|file| file.windows(13).any(|name| name == b"CreateService"));
    assert!(described, "the file that has CreateService is not the answer");
    assert!(matches!(answers.get(2), Some(MessageResponse::ErrorResponse(_)) | None), "{answers:?}");
    manager.stop().await;
}

/// Waits until a node is down.
async fn until_down(manager: &Manager, node: &str) {
    let mut nodes = NodesClient::new(manager.channel.clone());
    let mut status = v1::NodeStatus::Ready;
    for _ in 0..1000 {
        let shown = nodes.get_node(v1::GetNodeRequest { node: node.to_owned() }).await.expect("known").into_inner();
        status = shown.node.map(|node| node.status()).unwrap_or_default();
        if status == v1::NodeStatus::Down {
            return;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    panic!("{node} is {status:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn implausible_node_descriptions_are_rejected() {
    let manager = Manager::start().await;
    let described = |hostname: &str| v1::NodeDescription {
        hostname: hostname.to_owned(),
        resources: Some(v1::ResourceAmounts { cpu_millis: 1000, memory_bytes: 1 << 30 }),
        ..Default::default()
    };
    let register = async |id: &str, description: v1::NodeDescription| {
        let request =
            v1::RegisterNodeRequest { node_id: id.to_owned(), description: Some(description), ..Default::default() };
        NodesClient::new(manager.channel.clone()).register_node(request).await
    };
    let own = register("node1", described("one")).await.expect("registered").into_inner();
    let labels = |name: &str, value: &str| [(name.to_owned(), value.to_owned())].into();
    let one = || described("one");
    let too_many = (0..65).map(|number| (format!("l{number}"), String::new())).collect();
    let invented = Some(v1::ResourceAmounts { cpu_millis: i64::MAX, memory_bytes: 1 });
    let at = |address: &str| v1::NodeDescription { address: address.to_owned(), ..one() };
    for (description, why) in [
        (v1::NodeDescription { labels: labels("a b", "c"), ..one() }, "description.labels: \"agent/a b\" must be"),
        (
            v1::NodeDescription { labels: labels("zone", &"x".repeat(200)), ..one() },
            "description.labels: the value of \"zone\" is longer",
        ),
        (v1::NodeDescription { labels: too_many, ..one() }, "description.labels: are more than 64"),
        (v1::NodeDescription { resources: invented, ..one() }, "description.resources: are more than any machine has"),
        (at("169.254.169.254"), "cannot be the address of a machine"),
        (at("10.128.3.4"), "is in one of the cluster's own networks"),
    ] {
        let refused = register("node1", description).await.expect_err(why);
        assert!(refused.message().contains(why), "{refused}");
    }
    // A node cannot change its hostname to one that appears in a service's constraints.
    let constraints = vec!["node.hostname==safe".to_owned()];
    let request = v1::CreateServiceRequest {
        spec: Some(v1::ServiceSpec { constraints, ..spec("vault", 0) }),
        ..Default::default()
    };
    manager.services().create_service(request).await.expect("created");
    let kept_name = |answer: v1::RegisterNodeResponse| {
        assert!(answer.hostname_refusal.contains("service vault has a constraint"), "{answer:?}");
        answer.node.and_then(|node| node.description).expect("described").hostname
    };
    assert_ne!(kept_name(register("node1", described("safe")).await.expect("in service").into_inner()), "safe");
    register("node1", described("other")).await.expect("any other will do");
    let safe = register("node2", described("safe")).await.expect("the one that it is").into_inner();
    until_down(&manager, "node2").await;
    let taken = register("node3", described("safe")).await.expect_err("refused, though the other is down");
    assert_eq!(taken.code(), Code::FailedPrecondition);
    assert_eq!(kept_name(register("node2", described("left")).await.expect("in service").into_inner()), "safe");
    drop((own, safe));
    // Every new description adds a log entry, so they are rate-limited.
    let mut outcomes = Vec::new();
    for number in 0..30 {
        outcomes
            .push(register("node1", described(&format!("name-{number}"))).await.map_err(|status| status.code()).err());
    }
    assert_eq!(outcomes.last(), Some(&Some(Code::ResourceExhausted)), "{outcomes:?}");
    manager.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_can_report_only_its_own_containers() {
    let manager = Manager::start().await;
    let mut agent = Agent::connect(&manager, "node1").await;
    let other = Agent::connect(&manager, "node2").await;
    let _ = agent.assignments().await;
    manager.create("web", 1).await;
    let container = loop {
        let containers = manager.containers().list_containers(v1::ListContainersRequest::default()).await;
        let listed = containers.expect("listed").into_inner().containers;
        if let Some(assigned) = listed.into_iter().find(|container| !container.node_id.is_empty()) {
            break assigned;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    };
    let (own, stranger) = if container.node_id == "node1" { (&agent, &other) } else { (&other, &agent) };
    let say = async |agent: &Agent, addresses: &[&str], message: String| {
        let status = v1::ContainerStatus {
            state: v1::ContainerState::Running.into(),
            addresses: addresses.iter().map(|address| (*address).to_owned()).collect(),
            message,
            ..Default::default()
        };
        let statuses = vec![v1::ReportedStatus { container_id: container.id.clone(), status: Some(status) }];
        let message = agent_message::Message::Status(v1::StatusReport { statuses, sent_at: None });
        agent.sender.send(v1::AgentMessage { message: Some(message) }).await.expect("open");
    };
    say(stranger, &[], "it is another's".to_owned()).await;
    let foreign = ["169.254.169.254", "127.0.0.1", "10.191.255.2", "192.0.2.1"];
    say(own, &foreign, "x".repeat(100_000)).await;
    let status = loop {
        let request = v1::GetContainerRequest { container: container.id.clone() };
        let shown = manager.containers().get_container(request).await.expect("shown").into_inner();
        let status = shown.container.expect("it").status.expect("one");
        if status.state() == v1::ContainerState::Running {
            break status;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    };
    assert_eq!(status.addresses, Vec::<String>::new());
    assert!(status.message.starts_with("xxx") && status.message.len() < 1100, "{}", status.message.len());
    let request = v1::GetNodeRequest { node: container.node_id.clone() };
    let node = NodesClient::new(manager.channel.clone()).get_node(request).await.expect("shown").into_inner();
    let conditions = node.node.expect("it").conditions;
    let [condition] = conditions.as_slice() else { panic!("{conditions:?}") };
    assert_eq!((condition.r#type.as_str(), condition.blocks_scheduling), ("reports_refused", false));
    assert!(condition.message.contains("which is not in its subnet"), "{}", condition.message);
    // Another session for the same node ends the first one.
    let node = container.node_id.clone();
    let (mut first, _) = if node == "node1" { (agent, other) } else { (other, agent) };
    let _second = Agent::connect(&manager, &node).await;
    let ended = loop {
        match tokio::time::timeout(Duration::from_secs(60), first.incoming.next()).await.expect("in time") {
            Some(Ok(_)) => {}
            Some(Err(status)) => break status,
            None => panic!("it says why"),
        }
    };
    assert_eq!(ended.code(), Code::Aborted, "{ended}");
    manager.stop().await;
}

#[tokio::test]
async fn an_agent_from_before_the_latest_release_is_told_to_upgrade() {
    let manager = Manager::start().await;
    drop(Agent::connect(&manager, "old").await);
    let hello = v1::Hello { node_id: "old".to_owned(), schema: 19, ..Default::default() };
    let hello = tokio_stream::once(v1::AgentMessage { message: Some(agent_message::Message::Hello(hello)) });
    let refused = DispatcherClient::new(manager.channel.clone()).session(hello).await.expect_err("refused");
    // Not `PermissionDenied`, which makes an agent stop its containers.
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert!(refused.message().contains("from before 0.3.0: upgrade it"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_is_listed_before_its_containers_are_assigned() {
    let manager = Manager::start().await;
    let mut agent = Agent::connect(&manager, "node1").await;
    let sender = agent.sender.clone();
    tokio::spawn(async move {
        let message = Some(agent_message::Message::Heartbeat(v1::Heartbeat::default()));
        while sender.send(v1::AgentMessage { message: message.clone() }).await.is_ok() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
    let mut listed = Vec::new();
    for name in (0..10).map(|i| format!("web{i}")) {
        manager.create(&name, 1).await;
        loop {
            let message = tokio::time::timeout(Duration::from_secs(60), agent.incoming.next()).await;
            match message.expect("in time").expect("open").expect("a message").message {
                Some(manager_message::Message::Network(update)) => listed.extend(update.services),
                Some(manager_message::Message::Assignments(assignments)) if !assignments.changed.is_empty() => break,
                _ => {}
            }
        }
        assert!(listed.iter().any(|service| service.name == name), "{name}");
    }
    manager.stop().await;
}
