//! `warren-agent observe` with Docker, Podman and Kubernetes: DNS queries are attributed to workloads.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use prost::Message;
use rustix::process::Signal;
use serde_json::Value;
use tonic::codegen::http::uri::PathAndQuery;
use warren_agent_ebpf::abi::{dns, provisional::is_provisional};
use warren_agent_host::paths::HostPaths;
use warren_agent_probes::{Maps, Options, Signals};
use warren_pki::Dialer;
use warren_tests::{
    DnsServer, Docker, Process, World, find, framed_query, image_name, repeated_dns_query_script, until, until_within,
};

/// Waits until queries and the start of a workload are counted. `workload` is its namespace, name and container.
fn until_counted(world: &World, workload: [&str; 3]) {
    let of_workload = labels(workload);
    until_within(Duration::from_secs(60), &format!("{workload:?} is measured"), || {
        let metrics = world.agent_metrics();
        let of_workload = of_workload.iter().map(String::as_str).collect::<Vec<_>>();
        let queries = metrics.sum("warren_dns_queries_total", &[&of_workload[..], &["rcode=\"noerror\""]].concat());
        let starts = metrics.sum("warren_container_start_duration_seconds_count", &of_workload);
        // The start of a container that is older than the eBPF programs is not measured.
        (queries >= 1.0 && (starts == 1.0 || workload[1] == "before")).then_some(())
    });
}

fn labels(workload: [&str; 3]) -> Vec<String> {
    let labels = ["namespace", "workload", "container"].into_iter().zip(workload);
    labels.filter(|(_, value)| !value.is_empty()).map(|(label, value)| format!("{label}=\"{value}\"")).collect()
}

#[test]
fn docker_containers_are_attributed_to_their_service() {
    let world = World::with_containerd("docker");
    let mut world = world;
    let _server = DnsServer::start(world.dns_port);
    let parent = world.cgroup_parent();
    let docker = Docker::start(&world, &["--bridge", "none", "--iptables=false", "--cgroup-parent", &parent]);
    let script = repeated_dns_query_script(world.dns_port);
    let start = |name: &str, labels: &[&str]| {
        let arguments = ["run", "--detach", "--network", "host", "--name", name];
        let command = [image_name(), "sh", "-c", &script];
        let _ = docker.run(&[&arguments[..], labels, &command].concat()).succeeded();
    };
    // One container is started before the eBPF programs are loaded, two afterwards. Its cgroup is below one that is
    // named like a container's, as if Docker itself ran in a container.
    let inside = format!("{parent}/{}", "0123".repeat(16));
    start("before", &["--cgroup-parent", &inside]);
    world.start_observer(&["--docker-socket", &docker.socket]);
    until_counted(&world, ["", "before", ""]);
    start("after", &[]);
    let label = |name: &str, value: &str| format!("com.docker.compose.{name}={value}");
    let compose = [label("project", "shop"), label("service", "api")];
    start("shop-api-1", &["--label", &compose[0], "--label", &compose[1]]);
    until_counted(&world, ["", "after", ""]);
    until_counted(&world, ["shop", "api", ""]);
    // This container exits before its name is known.
    let _ = docker.run(&["run", "--network", "host", "--name", "short", image_name(), "true"]).succeeded();
    until("its exit is counted", || {
        let exits = ["workload=\"short\"", "reason=\"completed\""];
        (world.agent_metrics().sum("warren_container_exits_total", &exits) == 1.0).then_some(())
    });
    // Docker does not list the container of a step of BuildKit.
    let steps = format!("FROM {}\nRUN sleep 4\n", image_name());
    std::fs::write(world.path("Dockerfile"), steps).expect("writable");
    // By the API, because the CLI may need a plugin for it.
    let build = "tar -c Dockerfile | curl --silent --fail --unix-socket \"${0#unix://}\" --data-binary @- \
        --header 'Content-Type: application/x-tar' 'http://docker/build?version=2&networkmode=host'";
    let built = World::run(Command::new("sh").current_dir(world.directory.path()).args(["-c", build, &docker.socket]));
    assert!(built.code == 0 && !built.stdout.contains("errorDetail"), "{built:?}");
    until("the step's exit is counted", || {
        (world.agent_metrics().sum("warren_container_exits_total", &["workload=\"buildkit\""]) == 1.0).then_some(())
    });
    // Without access to the engine, only the runtime and the container's ID are known.
    let _ = world.agent.take().expect("it runs").terminate();
    world.start_observer(&["--docker-socket", "/nonexistent"]);
    let id = docker.run(&["run", "--detach", "--network", "host", image_name(), "sh", "-c", &script]).succeeded();
    until_counted(&world, ["", &format!("container-{}", &id[..12]), ""]);
    let log = world.agent.as_ref().expect("it runs").log();
    assert!(log.contains("path=/nonexistent") && log.contains("no container engine lists this container"), "{log}");
    let all = docker.run(&["ps", "--quiet"]).succeeded();
    for id in all.lines() {
        let _ = docker.run(&["rm", "--force", id]).succeeded();
    }
    let _ = world.agent.take().expect("it runs").terminate();
}

/// In Docker's own networks, containers query a server at 127.0.0.11, and rules in their network namespace change the
/// port.
#[test]
fn queries_to_dockers_embedded_dns_are_counted() {
    let mut world = World::with_containerd("docker-dns");
    let parent = world.cgroup_parent();
    let docker = Docker::start(&world, &["--bridge", "none", "--cgroup-parent", &parent]);
    let socket = docker.socket.trim_start_matches("unix://").to_owned();
    world.start_observer(&["--docker-socket", &socket]);
    let _ = docker.run(&["network", "create", "shop"]).succeeded();
    let run = |name: &str, script: &str| {
        let arguments = ["run", "--detach", "--network", "shop", "--name", name, image_name(), "sh", "-c", script];
        let _ = docker.run(&arguments).succeeded();
    };
    run("db", "while :; do sleep 1; done");
    run("web", "while :; do nslookup db.; sleep 1; done");
    let count = |rcode: &str| {
        let labels = ["workload=\"web\"", &format!("rcode=\"{rcode}\"")];
        world.agent_metrics().sum("warren_dns_queries_total", &labels)
    };
    // On a busy machine, some queries time out. If answers were not recognised, all would.
    until("they are counted", || (count("noerror") >= (3.0 * count("timeout")).max(6.0)).then_some(()));
    let _ = docker.run(&["rm", "--force", "db", "web"]).succeeded();
    let _ = docker.run(&["network", "rm", "shop"]).succeeded();
    let _ = world.agent.take().expect("it runs").terminate();
}

/// Script that runs a command where only cgroup v2 is mounted, and seems to have no controllers. crun refuses to run
/// where both versions have some.
const WITH_CGROUP2_ONLY: &str = "mount -t cgroup2 none /sys/fs/cgroup \
    && mount --bind /dev/null /sys/fs/cgroup/cgroup.controllers && exec \"$@\"";

/// Podman with its API, and its files in a world's directory.
struct Podman {
    directory: PathBuf,
    socket: String,
    service: Process,
}

impl Podman {
    fn start(world: &World) -> Self {
        let (directory, archive) = (world.directory.path().to_owned(), world.path("demo.tar"));
        warren_demo_image::write(&find("busybox"), &archive).expect("an archive");
        let _ = World::run(Self::command(&directory, "runc").args(["load", "--input"]).arg(archive)).succeeded();
        let socket = world.path("p.sock").display().to_string();
        let mut service = Self::command(&directory, "runc");
        service.args(["system", "service", "--time", "0", &format!("unix://{socket}")]);
        let service = Process::start("podman", &mut service, &directory);
        until("podman answers", || std::os::unix::net::UnixStream::connect(&socket).ok());
        Self { directory, socket, service }
    }

    fn command(directory: &Path, runtime: &str) -> Command {
        let mut command = Command::new(find("podman"));
        if runtime == "crun" {
            command = Command::new("unshare");
            command.args(["--mount", "sh", "-c", WITH_CGROUP2_ONLY, "sh"]).arg(find("podman"));
        }
        command.arg("--root").arg(directory.join("podman")).arg("--runroot").arg(directory.join("podman-run"));
        command.args(["--cgroup-manager", "cgroupfs", "--runtime", runtime, "--events-backend", "file"]);
        command
    }

    /// Starts a container that sends DNS queries, and is named after its runtime.
    fn run(&self, world: &World, runtime: &str) {
        self.run_with(world, runtime, &["--detach", "--name", runtime], &repeated_dns_query_script(world.dns_port));
    }

    fn run_with(&self, world: &World, runtime: &str, options: &[&str], script: &str) {
        let mut command = Self::command(&self.directory, runtime);
        command.args(["run", "--network", "host"]).args(options);
        command.args(["--cgroup-parent", &world.cgroup_parent()]);
        // Podman's default limits are higher than this machine may allow.
        command.args(["--ulimit", "nofile=1024:1024", "--ulimit", "nproc=1024:1024"]);
        if runtime == "crun" {
            // Without these options, crun needs cgroup controllers, and restricts devices, for which it must raise the
            // limit of locked memory. That may be forbidden here.
            command.args(["--privileged", "--pids-limit", "0"]);
        }
        let _ = World::run(command.args([image_name(), "sh", "-c", script])).succeeded();
    }

    /// Removes the containers of these runtimes, and stops the API.
    fn stop(self, runtimes: &[&str]) {
        for runtime in runtimes {
            let mut command = Self::command(&self.directory, runtime);
            let _ = World::run(command.args(["rm", "--force", "--time", "1", runtime])).succeeded();
        }
        let _ = self.service.terminate();
    }
}

/// Returns the options of `docker run` in docs/standalone-agent.md, after those of its first line.
fn documented_options() -> Vec<&'static str> {
    let (_, command) =
        include_str!("../../../docs/standalone-agent.md").split_once("    docker run ").expect("a command");
    let words = command.split_whitespace().skip_while(|word| *word != "\\").take_while(|word| *word != "IMAGE");
    let mut options: Vec<_> = words.filter(|word| *word != "\\").collect();
    // An engine cannot grant what it lacks itself. Only kernels before 5.11 need it.
    let own = rustix::thread::capabilities(None).expect("readable").permitted;
    if !own.contains(rustix::thread::CapabilitySet::SYS_RESOURCE) {
        let at = options.iter().position(|word| *word == "SYS_RESOURCE").expect("documented");
        options.drain(at - 1..=at);
    }
    options
}

#[test]
fn the_documented_container_of_the_agent_runs_under_docker_and_podman() {
    let world = World::with_containerd("engines");
    let observer = world.observer_command();
    let arguments: Vec<_> = observer.get_args().map(|argument| argument.to_string_lossy()).collect();
    let script = format!("exec /agent {} --detach", arguments.join(" "));
    let program = format!("{}:/agent:ro", observer.get_program().display());
    let mut options = documented_options();
    options.extend(["--detach", "--name", "runc", "-v", &program, "-v", "/lib:/lib:ro", "-v", "/lib64:/lib64:ro"]);
    let wait_for_probes = || {
        world.wait_ready();
        assert!(world.agent_metrics().sum("warren_probe_up", &[]) >= 2.0);
    };

    let docker =
        Docker::start(&world, &["--bridge", "none", "--iptables=false", "--cgroup-parent", &world.cgroup_parent()]);
    let _ = docker
        .run(&[&["run", "--network", "host"], &options[..], &[image_name(), "sh", "-c", &script]].concat())
        .succeeded();
    wait_for_probes();
    let _ = docker.run(&["stop", "--time", "60", "runc"]).succeeded();

    let podman = Podman::start(&world);
    podman.run_with(&world, "runc", &options, &script);
    wait_for_probes();
    podman.stop(&["runc"]);
}

#[test]
fn podman_containers_are_attributed_by_name() {
    let mut world = World::empty("podman");
    let _server = DnsServer::start(world.dns_port);
    let podman = Podman::start(&world);
    world.start_observer(&["--podman-socket", &podman.socket]);
    podman.run(&world, "runc");
    until_counted(&world, ["", "runc", ""]);
    podman.stop(&["runc"]);
}

/// Returns a script that sends one DNS query over TCP, which fails.
fn failing_query(world: &World) -> String {
    let bytes: Vec<_> = framed_query(1, "fail.test", 1).iter().map(|byte| format!("\\{byte:03o}")).collect();
    format!("printf '{}' | nc 127.0.0.1 {} >/dev/null", bytes.concat(), world.dns_port)
}

/// Waits until all signals have this many runs of [`failing_query`] for each workload.
fn until_runs(world: &World, workloads: &[&str], runs: f64) {
    for workload in workloads {
        let workload = format!("workload=\"{workload}\"");
        for (metric, label) in [
            ("warren_container_exits_total", "reason=\"completed\""),
            ("warren_dns_queries_total", "rcode=\"servfail\""),
            ("warren_dns_name_failures_total", "name=\"fail.test\""),
            ("warren_tcp_connects_total", "result=\"established\""),
        ] {
            let counted = until(&format!("{metric} of {workload} reaches {runs}"), || {
                Some(world.agent_metrics().sum(metric, &[&workload, label])).filter(|counted| *counted >= runs)
            });
            assert_eq!(counted, runs, "{metric} of {workload}");
        }
    }
    assert_eq!(world.agent_metrics().sum("warren_dns_queries_total", &["workload=\"unknown\""]), 0.0);
}

/// Does what an agent does within two minutes after the containers' end. Returns how many DNS histograms of provisional
/// groups there are before and after that.
fn merge_provisional(world: &World) -> [usize; 2] {
    let options = Options {
        pin_dir: world.pins(),
        dns_cgroup: "/".into(),
        host: HostPaths::default(),
        registered_only: false,
        dns_timeout: Duration::ZERO,
        dns_slow: Duration::ZERO,
        dns_ports: Vec::new(),
        max_workloads: 0,
        signals: Signals::ALL,
    };
    let maps = Maps::loaded(&options).expect("the pins");
    // An observer also counts the queries of other tests' running containers to Docker's embedded DNS server.
    let is_own = |key: &dns::HistogramKey| (key.rcode, key.transport) == (dns::rcode::SERVFAIL, dns::transport::TCP);
    let count = || maps.dns_durations().iter().filter(|(key, _)| is_provisional(key.group) && is_own(key)).count();
    let before = count();
    (0..2).for_each(|_| maps.merge_provisional().expect("writable"));
    [before, count()]
}

#[test]
fn containers_that_are_gone_before_the_agent_sees_them_are_named() {
    let mut world = World::with_containerd("short-lived");
    let _server = DnsServer::start(world.dns_port);
    let (parent, script) = (world.cgroup_parent(), failing_query(&world));
    let docker = Docker::start(&world, &["--bridge", "none", "--iptables=false", "--cgroup-parent", &parent]);
    let podman = Podman::start(&world);
    let sockets = ["--docker-socket", &docker.socket, "--podman-socket", &podman.socket];
    let job = format!("job-{}", world.dns_port);
    let of_docker_and_podman = |world: &World| {
        let run = ["run", "--rm", "--network", "host", "--name", "docker-job", image_name(), "sh", "-c", &script];
        let _ = docker.run(&run).succeeded();
        podman.run_with(world, "runc", &["--rm", "--name", "podman-job"], &script);
    };
    let of_all = |world: &World| {
        of_docker_and_podman(world);
        let cgroup = format!("{parent}/job");
        let run = ["run", "--rm", "--net-host", "--cgroup", &cgroup, image_name(), &job, "sh", "-c", &script];
        let _ = world.ctr(&run).succeeded();
    };
    let workloads = ["docker-job", "podman-job", &job];
    world.start_observer(&sockets);
    of_all(&world);
    until_runs(&world, &workloads, 1.0);

    // The agent gets no CPU at all.
    let agent = world.agent.take().expect("it runs");
    agent.signal(Signal::STOP);
    (0..2).for_each(|_| of_all(&world));
    agent.signal(Signal::CONT);
    until_runs(&world, &workloads, 3.0);

    agent.kill();
    let [before, after] = merge_provisional(&world);
    assert!(before >= 6 && after == 0, "{before} histograms, then {after}");
    // No agent runs, and containerd keeps no events. The next agent has only Podman's files.
    of_docker_and_podman(&world);
    world.start_observer(&["--docker-socket", &docker.socket, "--podman-socket", "/nonexistent"]);
    until_runs(&world, &workloads[..2], 4.0);
    until_runs(&world, &[&job], 3.0);
    podman.stop(&[]);
}

#[test]
fn containerd_containers_are_attributed_by_their_labels_up_to_the_limit() {
    let mut world = World::with_containerd("labels");
    let _server = DnsServer::start(world.dns_port);
    world.start_observer(&["--max-workloads", "1"]);
    let script = repeated_dns_query_script(world.dns_port);
    // Only one workload is measured by name. If it is that of another test's container, both of ours count as `other`.
    for name in ["first", "second"] {
        let (label, cgroup) = (format!("nerdctl/name={name}"), format!("{}/{name}", world.cgroup_parent()));
        let id = format!("{name}-{}", world.dns_port);
        let run = ["run", "--detach", "--net-host", "--label", &label, "--cgroup", &cgroup, image_name(), &id];
        let _ = world.ctr(&[&run[..], &["sh", "-c", &script]].concat()).succeeded();
        until("it is attributed", || {
            world.agent.as_ref()?.log().contains(&format!("container=\"{id}\" workload=\"{name}\"")).then_some(())
        });
    }
    until("the second one is counted with others", || {
        let metrics = world.agent_metrics();
        let queries = metrics.sum("warren_dns_queries_total", &["workload=\"other\""]);
        (queries >= 1.0 && metrics.sum("warren_workload_overflows_total", &[]) >= 1.0).then_some(())
    });
}

// Messages of the Container Runtime Interface, as far as they are needed to start a pod as a kubelet does.

#[derive(Clone, PartialEq, Message)]
struct Metadata {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    uid: String,
    #[prost(string, tag = "3")]
    namespace: String,
}

/// Namespaces. The value 0 is the pod's, 2 the node's.
#[derive(Clone, PartialEq, Message)]
struct NamespaceOptions {
    #[prost(int32, tag = "1")]
    network: i32,
    #[prost(int32, tag = "2")]
    pid: i32,
}

#[derive(Clone, PartialEq, Message)]
struct PodSecurity {
    #[prost(message, optional, tag = "1")]
    namespace_options: Option<NamespaceOptions>,
}

#[derive(Clone, PartialEq, Message)]
struct LinuxPod {
    #[prost(string, tag = "1")]
    cgroup_parent: String,
    #[prost(message, optional, tag = "2")]
    security_context: Option<PodSecurity>,
}

#[derive(Clone, PartialEq, Message)]
struct Pod {
    #[prost(message, optional, tag = "1")]
    metadata: Option<Metadata>,
    #[prost(btree_map = "string, string", tag = "6")]
    labels: BTreeMap<String, String>,
    #[prost(message, optional, tag = "8")]
    linux: Option<LinuxPod>,
}

#[derive(Clone, PartialEq, Message)]
struct RunPod {
    #[prost(message, optional, tag = "1")]
    config: Option<Pod>,
}

/// A message with an id in its first field: several requests and responses.
#[derive(Clone, PartialEq, Message)]
struct Id {
    #[prost(string, tag = "1")]
    id: String,
}

#[derive(Clone, PartialEq, Message)]
struct Container {
    #[prost(message, optional, tag = "1")]
    metadata: Option<Metadata>,
    #[prost(message, optional, tag = "2")]
    image: Option<Id>,
    #[prost(string, repeated, tag = "3")]
    command: Vec<String>,
    #[prost(string, repeated, tag = "4")]
    arguments: Vec<String>,
    #[prost(message, repeated, tag = "7")]
    mounts: Vec<Mount>,
    #[prost(message, optional, tag = "15")]
    linux: Option<LinuxContainer>,
}

#[derive(Clone, PartialEq, Message)]
struct Mount {
    #[prost(string, tag = "1")]
    container_path: String,
    #[prost(string, tag = "2")]
    host_path: String,
    #[prost(bool, tag = "3")]
    is_readonly: bool,
}

#[derive(Clone, PartialEq, Message)]
struct LinuxContainer {
    #[prost(message, optional, tag = "2")]
    security_context: Option<ContainerSecurity>,
}

#[derive(Clone, PartialEq, Message)]
struct ContainerSecurity {
    #[prost(message, optional, tag = "1")]
    capabilities: Option<Capabilities>,
    #[prost(message, optional, tag = "3")]
    namespace_options: Option<NamespaceOptions>,
    #[prost(bool, tag = "7")]
    has_readonly_root: bool,
    #[prost(bool, tag = "11")]
    has_no_new_privileges: bool,
    /// Empty: the runtime's default.
    #[prost(message, optional, tag = "15")]
    seccomp: Option<()>,
}

#[derive(Clone, PartialEq, Message)]
struct Capabilities {
    #[prost(string, repeated, tag = "1")]
    add: Vec<String>,
    #[prost(string, repeated, tag = "2")]
    drop: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
struct CreateContainer {
    #[prost(string, tag = "1")]
    pod: String,
    #[prost(message, optional, tag = "2")]
    config: Option<Container>,
    #[prost(message, optional, tag = "3")]
    pod_config: Option<Pod>,
}

/// Calls a method of containerd's CRI plugin.
async fn call<Request: Message + 'static, Answer: Message + Default + 'static>(
    world: &World,
    method: &str,
    request: Request,
) -> Result<Answer, tonic::Status> {
    let channel = Dialer::socket(world.containerd_socket()).expect("a path").connect().await.expect("containerd");
    let mut client = tonic::client::Grpc::new(channel);
    client.ready().await.expect("containerd");
    let path = PathAndQuery::try_from(format!("/runtime.v1.RuntimeService/{method}")).expect("a path");
    let codec = tonic_prost::ProstCodec::<Request, Answer>::default();
    client.unary(tonic::Request::new(request), path, codec).await.map(tonic::Response::into_inner)
}

/// containerd with its CRI plugin, as Kubernetes uses it.
struct Cri {
    world: World,
    runtime: tokio::runtime::Runtime,
}

impl Cri {
    fn start(name: &str) -> Self {
        let mut world = World::empty(name);
        world.start_containerd_with_cri();
        let archive = world.path("demo.tar");
        warren_demo_image::write(&find("busybox"), &archive).expect("an archive");
        let cri = Self { world, runtime: tokio::runtime::Runtime::new().expect("a runtime") };
        cri.import(&archive);
        cri
    }

    fn import(&self, archive: &Path) {
        let _ = self.world.ctr_of("k8s.io", &["images", "import", &archive.display().to_string()]).succeeded();
    }

    /// Runs a pod with one container in the node's network. Returns the pod's ID.
    fn run(&self, mut pod: Pod, container: Container) -> Id {
        let namespace_options =
            container.linux.as_ref().and_then(|linux| linux.security_context.as_ref()?.namespace_options.clone());
        let namespace_options = namespace_options.or(Some(NamespaceOptions { network: 2, pid: 0 }));
        pod.linux = Some(LinuxPod {
            cgroup_parent: self.world.cgroup_parent(),
            security_context: Some(PodSecurity { namespace_options }),
        });
        self.runtime.block_on(async {
            // The plugin may not know an imported image immediately.
            let began = std::time::Instant::now();
            let sandbox: Id = loop {
                match call(&self.world, "RunPodSandbox", RunPod { config: Some(pod.clone()) }).await {
                    Ok(sandbox) => break sandbox,
                    Err(status) => assert!(began.elapsed() < Duration::from_secs(60), "{status}"),
                }
                tokio::time::sleep(Duration::from_millis(200)).await;
            };
            let request = CreateContainer { pod: sandbox.id.clone(), config: Some(container), pod_config: Some(pod) };
            let container: Id = call(&self.world, "CreateContainer", request).await.expect("created");
            let _: Id = call(&self.world, "StartContainer", container).await.expect("started");
            sandbox
        })
    }

    fn remove(&self, pod: Id) {
        self.runtime.block_on(async {
            let _: Id = call(&self.world, "StopPodSandbox", pod.clone()).await.expect("stopped");
            let _: Id = call(&self.world, "RemovePodSandbox", pod).await.expect("removed");
        });
    }

    /// Runs a pod of the Deployment `shop/api` that sends DNS queries.
    fn run_api(&self) -> Id {
        let hash = "7d4b9c6f5";
        let pod = Pod {
            metadata: metadata(&format!("api-{hash}-x2x9k"), "shop"),
            labels: [("pod-template-hash".to_owned(), hash.to_owned())].into(),
            linux: None,
        };
        let container = Container {
            metadata: named("nginx"),
            image: Some(Id { id: image_name().to_owned() }),
            command: ["sh", "-c", &repeated_dns_query_script(self.world.dns_port)].map(str::to_owned).into(),
            ..Container::default()
        };
        self.run(pod, container)
    }
}

fn metadata(name: &str, namespace: &str) -> Option<Metadata> {
    Some(Metadata { name: name.to_owned(), uid: format!("uid-{name}"), namespace: namespace.to_owned() })
}

/// Metadata of a container, which has only a name.
fn named(name: &str) -> Option<Metadata> {
    Some(Metadata { name: name.to_owned(), ..Metadata::default() })
}

#[test]
fn pods_are_attributed_to_their_controller() {
    let mut cri = Cri::start("cri");
    let _server = DnsServer::start(cri.world.dns_port);
    cri.world.start_observer(&[]);
    let api = cri.run_api();
    until_counted(&cri.world, ["shop", "api", "nginx"]);
    until("the sandbox is counted apart", || {
        let starts = "warren_container_start_duration_seconds_count";
        (cri.world.agent_metrics().sum(starts, &["workload=\"api\"", "container=\"pause\""]) == 1.0).then_some(())
    });
    let log = cri.world.agent.as_ref().expect("it runs").log();
    let instance =
        format!("pod=\"api-7d4b9c6f5-x2x9k\" pod_uid=\"uid-api-7d4b9c6f5-x2x9k\" image=\"{}\"", image_name());
    assert!(log.contains(&instance), "{log}");
    cri.remove(api);
    let _ = cri.world.agent.take().expect("it runs").terminate();
}

/// Converts the container of the DaemonSet to what a kubelet passes to the container runtime.
fn daemonset(world: &World) -> Container {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/kubernetes/warren-agent.yaml");
    let text = std::fs::read_to_string(path).expect("readable");
    let document = text.split("\n---\n").nth(1).expect("the DaemonSet");
    let pod = serde_saphyr::from_str::<Value>(document).expect("YAML")["spec"]["template"]["spec"].take();
    let container = &pod["containers"][0];
    let texts = |value: &Value| -> Vec<String> {
        value.as_array().into_iter().flatten().filter_map(|text| Some(text.as_str()?.to_owned())).collect()
    };
    let mounts = container["volumeMounts"].as_array().expect("mounts").iter().map(|mount| {
        let volumes = pod["volumes"].as_array().expect("volumes");
        let volume = volumes.iter().find(|volume| volume["name"] == mount["name"]).expect("the volume");
        Mount {
            container_path: mount["mountPath"].as_str().expect("a path").to_owned(),
            host_path: volume["hostPath"]["path"].as_str().expect("a path").to_owned(),
            is_readonly: mount["readOnly"] == true,
        }
    });
    // containerd's socket of this test is not in /run.
    let own = world.directory.path().display().to_string();
    let own = Mount { container_path: own.clone(), host_path: own, is_readonly: true };
    let security = &container["securityContext"];
    assert!(security["privileged"].is_null() && pod["hostPID"] == true);
    let socket = world.containerd_socket().display().to_string();
    let (address, port) = (format!("127.0.0.1:{}", world.agent_port), world.dns_port.to_string());
    let pins = world.pins().display().to_string();
    let settings =
        ["--metrics-addr", &address, "--containerd-socket", &socket, "--dns-ports", &port, "--bpf-pin-dir", &pins];
    let mut add = texts(&security["capabilities"]["add"]);
    // Only kernels before 5.11 need it, and this machine may not have it.
    add.retain(|capability| capability != "SYS_RESOURCE");
    let arguments = texts(&container["args"]).into_iter().map(|text| text.replace("$(NODE_NAME)", "node-1"));
    Container {
        metadata: named("agent"),
        image: Some(Id { id: container["image"].as_str().expect("an image").to_owned() }),
        command: Vec::new(),
        arguments: arguments.chain(settings.map(str::to_owned)).collect(),
        mounts: mounts.chain([own]).collect(),
        linux: Some(LinuxContainer {
            security_context: Some(ContainerSecurity {
                capabilities: Some(Capabilities { add, drop: texts(&security["capabilities"]["drop"]) }),
                namespace_options: Some(NamespaceOptions { network: 2, pid: 2 }),
                has_readonly_root: security["readOnlyRootFilesystem"] == true,
                has_no_new_privileges: security["allowPrivilegeEscalation"] == false,
                seccomp: (security["seccompProfile"]["type"] == "RuntimeDefault").then_some(()),
            }),
        }),
    }
}

#[test]
fn the_daemonset_runs_unprivileged_and_keeps_its_counts() {
    let cri = Cri::start("daemonset");
    let _server = DnsServer::start(cri.world.dns_port);
    let parent = cri.world.cgroup_parent();
    // Docker gets its image from Warren's namespace.
    let _ = cri.world.warren_image_import(&cri.world.path("demo.tar")).succeeded();
    let docker = Docker::start(&cri.world, &["--bridge", "none", "--iptables=false", "--cgroup-parent", &parent]);
    let podman = Podman::start(&cri.world);
    let mut container = daemonset(&cri.world);
    let sockets = ["--docker-socket", docker.socket.trim_start_matches("unix://"), "--podman-socket", &podman.socket];
    container.arguments.extend(sockets.map(str::to_owned));
    let archive = cri.world.path("agent.tar");
    let image = &container.image.as_ref().expect("an image").id;
    let agent = World::binary("warren-agent");
    let program = Path::new(agent.get_program());
    let libraries = warren_demo_image::Libraries::of(program).expect("its libraries");
    warren_demo_image::write_program(image, program, &libraries, &archive).expect("an archive");
    cri.import(&archive);
    let pod = |name| Pod { metadata: metadata(name, "warren"), labels: BTreeMap::new(), linux: None };

    let until_ready = |what| {
        until(what, || cri.world.get(cri.world.agent_port, "/ready").filter(|(status, _)| *status == 200));
    };
    let first = cri.run(pod("warren-agent-4k2lp"), container.clone());
    until_ready("the first pod is ready");
    let api = cri.run_api();
    until_counted(&cri.world, ["shop", "api", "nginx"]);
    let script = repeated_dns_query_script(cri.world.dns_port);
    let run = ["run", "--detach", "--network", "host", "--name", "of-docker", image_name(), "sh", "-c", &script];
    let _ = docker.run(&run).succeeded();
    podman.run(&cri.world, "crun");
    until_counted(&cri.world, ["", "of-docker", ""]);
    until_counted(&cri.world, ["", "crun", ""]);
    let _ = docker.run(&["rm", "--force", "of-docker"]).succeeded();
    podman.stop(&["crun"]);
    // Must be 1 both before and after the agent's pod is replaced.
    let starts = || {
        let labels = ["namespace=\"shop\"", "workload=\"api\"", "container=\"nginx\""];
        cri.world.agent_metrics().sum("warren_container_start_duration_seconds_count", &labels)
    };
    let before = starts();
    cri.remove(first);
    let second = cri.run(pod("warren-agent-9x7zq"), container);
    until_ready("the next pod goes on with the counts");
    assert_eq!((before, starts()), (1.0, 1.0));
    cri.remove(api);
    cri.remove(second);
}
