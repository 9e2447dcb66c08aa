//! Requests for a service that sleeps.

use std::sync::Arc;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::{
    net::{TcpSocket, TcpStream},
    task::JoinSet,
};
use warren_proto::v1;

use super::{GET, echo, service, start};

#[tokio::test(flavor = "multi_thread")]
async fn a_bounded_number_wait_and_are_answered_by_the_first_container() {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).expect("allowed");
    let (world, (server, _)) = (Arc::new(start().await), echo("127.0.0.1:0", 1).await);
    // Its full queue drops SYNs, as a node does for the virtual address.
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.bind(([127, 0, 0, 2], server.port()).into()).expect("a port");
    let held = socket.listen(0).expect("it listens");
    let _queued = TcpStream::connect(held.local_addr().expect("an address")).await.expect("room for one");

    let backend = v1::IngressBackend { service_name: "web".to_owned(), port: server.port().into(), weight: None };
    let path = v1::IngressPath { path: "/".to_owned(), backend: Some(backend), ..Default::default() };
    let rules = vec![v1::IngressRule { host: String::new(), paths: vec![path] }];
    let spec = v1::IngressSpec { name: "all".to_owned(), rules, ..Default::default() };
    let web = |endpoints| v1::ServiceEntry {
        scaling_duty: Some(v1::ScalingDuty::HoldClients.into()),
        virtual_addresses: vec!["127.0.0.2".to_owned()],
        ..service("web", endpoints)
    };
    world.apply(vec![spec.clone()], vec![web(&[])]).await;

    let mut requests = JoinSet::new();
    for world in std::iter::repeat_n(Arc::clone(&world), 1025) {
        requests.spawn(async move { world.send(GET).await });
    }
    let first = requests.join_next().await.expect("a request").expect("no panic");
    assert!(first.starts_with("HTTP/1.1 503"), "{first}");

    world.apply(vec![spec], vec![web(&[server])]).await;
    let answers = requests.join_all().await;
    assert_eq!(answers.iter().filter(|answer| answer.starts_with("HTTP/1.1 200")).count(), 1024);
}

#[tokio::test]
async fn an_uptime_check_is_forwarded_only_if_there_is_something_to_learn() {
    let (world, (server, _)) = (start().await, echo("127.0.0.1:0", 1).await);
    let backend = v1::IngressBackend { service_name: "web".to_owned(), port: server.port().into(), weight: None };
    let path = v1::IngressPath { path: "/".to_owned(), backend: Some(backend), ..Default::default() };
    let spec = v1::IngressSpec {
        name: "all".to_owned(),
        rules: vec![v1::IngressRule { host: String::new(), paths: vec![path] }],
        uptime_checks: Some(v1::UptimeChecks { paths: vec!["/up".to_owned()], user_agents: vec!["Kuma".to_owned()] }),
        ..Default::default()
    };
    let apply = async |endpoints: &[_], sleeps_well, refusal: &str| {
        let idle_after = Some(std::time::Duration::from_secs(86_400).into());
        let sleep = Some(v1::SleepStatus { sleeps_well, idle_after, ..Default::default() });
        world
            .apply(
                vec![spec.clone()],
                vec![v1::ServiceEntry { sleep, refusal: refusal.to_owned(), ..service("web", endpoints) }],
            )
            .await;
    };
    let send = async |line: &str, agent: &str| {
        world.send(&format!("{line} HTTP/1.1\r\nHost: a\r\nUser-Agent: {agent}\r\nConnection: close\r\n\r\n")).await
    };
    let is_answered = async |line, agent| send(line, agent).await.contains("the service is idle");

    apply(&[], true, "").await;
    assert!(is_answered("GET /up?t=1", "curl").await && is_answered("GET /", "Uptime-kuma/1.23").await);
    assert!(!is_answered("GET /upload", "curl").await && !is_answered("POST /up", "Kuma").await);

    apply(&[server], false, "").await;
    for (line, expected) in [("GET /up", false), ("GET /up", true), ("GET /", false), ("GET /up", false)] {
        assert_eq!(is_answered(line, "curl").await, expected, "{line}");
    }
    assert!(!is_answered("GET /other", "Kuma").await, "each check has its own result");

    apply(&[], false, "it is broken").await;
    let answer = send("GET /up", "curl").await;
    assert!(answer.starts_with("HTTP/1.1 503") && answer.contains("can be reached: it is broken"), "{answer}");
}
