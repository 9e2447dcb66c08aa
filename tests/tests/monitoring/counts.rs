//! After a known number of operations, the managers' counters and histograms have the values that their descriptions
//! promise.

use std::fs;

use warren_pki::Dialer;
use warren_proto::v1::{self, dispatcher_client::DispatcherClient, services_client::ServicesClient};
use warren_tests::{
    Cli as _, EXIT_ON_SIGTERM, Output, World,
    cluster::{Manager, found},
    image_name, until,
};

/// A leader, a follower and a node.
struct Cluster {
    managers: [Manager; 2],
    world: World,
}

impl Cluster {
    fn start() -> Self {
        let mut world = World::with_containerd("counts");
        let mut managers = ["m1", "m2"].map(|name| Manager::new(&world, name));
        let token = found(&mut managers);
        world.join(&token, &managers[0].address());
        world.use_manager(managers[0].socket());
        world.start_agent(&["--no-ingress"]);
        world.wait_ready();
        Self { managers, world }
    }

    /// Sums a metric over all managers. `series` is its name without `warren_`, followed by values of its labels.
    fn count(&self, series: &str) -> f64 {
        let mut words = series.split(' ');
        let metric = format!("warren_{}", words.next().expect("a name"));
        let values = Vec::from_iter(words.map(|value| format!("={value:?}")));
        let values = Vec::from_iter(values.iter().map(String::as_str));
        self.managers.iter().map(|manager| self.world.metrics(manager.metrics_port()).sum(&metric, &values)).sum()
    }

    /// Checks by how much some operations increase each series.
    fn expect(&self, increases: &[(&str, u32)], operations: impl FnOnce()) {
        let before = Vec::from_iter(increases.iter().map(|(series, _)| self.count(series)));
        operations();
        for ((series, expected), before) in increases.iter().zip(before) {
            let increase = || Some(self.count(series) - before).filter(|increase| *increase >= f64::from(*expected));
            assert_eq!(until(&format!("{series} grows by {expected}"), increase), f64::from(*expected), "{series}");
        }
    }
}

/// Runs a command of `warren`, and checks its exit code.
fn exits(code: i32, manager: &Manager, command: &str) {
    let output = manager.warren(&Vec::from_iter(command.split(' ')));
    assert_eq!(output.code, code, "{command}: {output:?}");
}

#[test]
fn every_operation_counts_once_by_every_route() {
    let cluster = Cluster::start();
    for manager in &cluster.managers {
        service_verbs(&cluster, manager);
        service_manifests(&cluster, manager);
        repeated_and_abandoned_requests(&cluster, manager);
        disconnected_request(&cluster, manager);
        ingresses(&cluster, manager);
    }
    containers(&cluster);
    for (counter, histogram) in [
        ("api_requests_total", "api_request_duration_seconds_count"),
        ("reconciliation_cycles_total", "reconciliation_duration_seconds_count"),
        ("raft_snapshots_total", "raft_snapshot_duration_seconds_count"),
    ] {
        until(&format!("{histogram} agrees with {counter}"), || {
            let scraped = cluster.world.metrics(cluster.managers[0].metrics_port());
            let [counted, timed] = [counter, histogram].map(|metric| scraped.sum(&format!("warren_{metric}"), &[]));
            (counted == timed).then_some(())
        });
    }
}

fn service_verbs(cluster: &Cluster, manager: &Manager) {
    let increases = [
        ("service_create_duration_seconds_count", 1),
        ("service_update_duration_seconds_count", 1),
        ("service_delete_duration_seconds_count", 1),
        ("api_requests_total CreateService OK", 1),
        ("api_requests_total CreateService ALREADY_EXISTS", 1),
        ("api_requests_total UpdateService OK", 2),
        ("api_request_duration_seconds_count CreateService", 2),
        ("events_total service.created", 1),
        ("events_total service.updated", 2),
    ];
    cluster.expect(&increases, || {
        let create = format!("service create web --image {} --replicas 0", image_name());
        exits(0, manager, &create);
        exits(5, manager, &create);
        exits(0, manager, "service scale web 0");
        exits(0, manager, "service restart web");
        exits(0, manager, "service rm web");
        exits(3, manager, "service rm web");
    });
}

/// Applies objects of one kind with the same spec.
fn apply_alike(manager: &Manager, kind: &str, names: &[&str], spec: &str) -> Output {
    let document =
        |name| format!("apiVersion: warren.io/v1\nkind: {kind}\nmetadata: {{name: {name}}}\nspec: {{{spec}}}\n");
    manager.apply(&Vec::from_iter(names.iter().map(document)).join("---\n"), &[])
}

fn service_manifests(cluster: &Cluster, manager: &Manager) {
    let apply = |names: &[&str], more: &str| {
        apply_alike(manager, "Service", names, &format!("image: {}, replicas: 0, {more}", image_name()))
    };
    let increases = [
        ("service_create_duration_seconds_count", 2),
        ("service_update_duration_seconds_count", 3),
        ("service_delete_duration_seconds_count", 2),
        ("api_requests_total Apply OK", 4),
        ("events_total service.updated", 3),
        // One entry for each apply that changes something, and for each deletion.
        ("raft_commit_duration_seconds_count", 5),
    ];
    cluster.expect(&increases, || {
        let _ = apply(&["a"], "env: {V: one}").succeeded();
        let _ = apply(&["a", "b"], "env: {V: two}").succeeded();
        let _ = apply(&["a", "b"], "env: {V: three}").succeeded();
        let _ = apply(&["a", "b"], "env: {V: three}").succeeded();
        assert_ne!(apply(&["a", "c"], "ports: ['8080:80']").code, 0, "both publish the same port");
        exits(0, manager, "service rm a b");
    });
}

fn repeated_and_abandoned_requests(cluster: &Cluster, manager: &Manager) {
    /// Many, because a follower's call to the leader ends in a race with the call that it forwards.
    const ABANDONED: u32 = 40;
    let spec = v1::ServiceSpec {
        name: "site".to_owned(),
        mode: Some(v1::service_spec::Mode::Replicated(v1::Replicated { replicas: 0 })),
        container: Some(v1::ContainerSpec { image: image_name().to_owned(), ..Default::default() }),
        ..Default::default()
    };
    let create = v1::CreateServiceRequest {
        spec: Some(spec),
        request_id: format!("request-{}", manager.id()),
        ..Default::default()
    };
    let increases = [
        ("service_create_duration_seconds_count", 1),
        ("api_requests_total CreateService OK", 2),
        ("api_requests_total UploadStats CANCELLED", ABANDONED),
    ];
    let requests = async {
        let channel = Dialer::socket(manager.socket()).expect("a path").connect().await.expect("it answers");
        let mut api = ServicesClient::new(channel.clone());
        for _ in 0..2 {
            api.create_service(create.clone()).await.expect("created");
        }
        let abandon = |_| {
            let mut api = DispatcherClient::new(channel.clone());
            let mut endless = tonic::Request::new(tokio_stream::pending::<v1::UploadStatsRequest>());
            // Long enough for a busy manager to begin the call: one that is cancelled before that is not counted.
            endless.set_timeout(std::time::Duration::from_secs(3));
            async move { api.upload_stats(endless).await.expect_err("it times out") }
        };
        futures::future::join_all((0..ABANDONED).map(abandon)).await;
    };
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    cluster.expect(&increases, || runtime.block_on(requests));
}

/// Closes a connection while the manager reads a call's stream.
fn disconnected_request(cluster: &Cluster, manager: &Manager) {
    let begin = async {
        let channel = Dialer::socket(manager.socket()).expect("a path").connect().await.expect("it answers");
        let (mut first, mut second) = (DispatcherClient::new(channel.clone()), ServicesClient::new(channel));
        tokio::spawn(async move { first.upload_stats(tokio_stream::pending()).await });
        // A round trip lets the first call be sent, and another one follows it on the connection.
        for _ in 0..2 {
            second.list_services(v1::ListServicesRequest::default()).await.expect("listed");
        }
    };
    cluster.expect(&[("api_requests_total UploadStats CANCELLED", 1)], || {
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(begin);
    });
}

/// Uses the service `site`, and removes it.
fn ingresses(cluster: &Cluster, manager: &Manager) {
    let apply = |host: &str| {
        let rules = format!("rules: [{{host: {host}, paths: [{{serviceName: site, servicePort: 80}}]}}]");
        apply_alike(manager, "Ingress", &["applied"], &rules)
    };
    let increases = [("ingress_create_duration_seconds_count", 2), ("ingress_update_duration_seconds_count", 2)];
    cluster.expect(&increases, || {
        exits(0, manager, "ingress create typed --host a.example --service site --port 80");
        exits(5, manager, "ingress create typed --host z.example --service site --port 80");
        for _ in 0..2 {
            exits(0, manager, "ingress update typed --label tier=front");
        }
        for host in ["b.example", "c.example", "c.example"] {
            let _ = apply(host).succeeded();
        }
        assert_ne!(apply("a.example").code, 0, "the host is taken");
        exits(0, manager, "ingress rm typed applied");
    });
    exits(0, manager, "service rm site");
}

fn containers(cluster: &Cluster) {
    let (world, follower, image) = (&cluster.world, &cluster.managers[1], image_name());
    let increases = [
        ("events_total container.failed", 3),
        ("container_restarts_total crash", 2),
        ("container_restarts_total web", 0),
        ("container_out_of_memory_total", 0),
        ("containers_scheduled_total", 5),
        ("scheduling_latency_seconds_count", 5),
        ("scheduling_decisions_total placed", 5),
        ("scheduling_decisions_total refused cpu", 4),
        ("containers_failed_total", 4),
        ("scheduling_batch_size_sum", 9),
        ("secret_deliveries_total delivered", 1),
        ("service_update_duration_seconds_count", 1),
        ("agent_session_reconnects_total", 0),
        ("telemetry_snapshots_total rejected", 0),
    ];
    cluster.expect(&increases, || {
        fs::write(world.path("key"), "secret").expect("writable");
        exits(0, follower, &format!("secret create key {}", world.path("key").display()));
        world.create("web", 1, &["--secret", "key"], EXIT_ON_SIGTERM);
        exits(0, follower, "service scale web 2 --wait");
        let restart = "--restart-max-attempts 3 --restart-delay 10ms";
        exits(0, follower, &format!("service create crash --image {image} {restart} -- false"));
        exits(0, follower, &format!("service create huge --image {image} --replicas 4 --reserve-cpu 1000"));
    });
}

#[test]
fn deployments_count_once_by_how_they_ended() {
    let world = World::with_warren("counts-deployments");
    let service = |arguments: &[&str]| drop(world.warren(&[&["service"], arguments].concat()).succeeded());
    let expect = |metric: &str, labels: &[&str], count: f64| {
        until(&format!("{metric} {labels:?} is {count}"), || {
            (world.manager_metrics().sum(metric, labels) == count).then_some(())
        });
    };
    world.create("web", 1, &["--init"], "exec sleep 1000");
    service(&["update", "web", "--reserve-cpu", "1000", "--strategy", "blue-green"]);
    expect("warren_deployments_active", &["strategy=\"blue_green\"", "phase=\"starting\""], 1.0);
    service(&["pause", "web"]);
    expect("warren_deployments_active", &["phase=\"paused\""], 1.0);
    service(&["abort", "web", "--wait"]);
    service(&["update", "web", "--reserve-cpu", "1000", "--strategy", "canary", "--progress-deadline", "1s"]);
    expect("warren_deployment_duration_seconds_count", &[], 4.0);
    expect("warren_deployments_active", &[], 0.0);
    expect("warren_deployments_total", &["status=\"rolled_back\""], 2.0);
    expect("warren_deployments_total", &["strategy=\"rolling\"", "status=\"succeeded\""], 2.0);
    expect("warren_deployments_rolled_back_total", &["strategy=\"blue_green\"", "reason=\"manual\""], 1.0);
    expect("warren_deployments_rolled_back_total", &["strategy=\"canary\"", "reason=\"deadline\""], 1.0);
}
