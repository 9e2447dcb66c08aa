//! Counts stay right while the eBPF programs are replaced, and an optional probe or a part of a probe fails alone.

use std::{
    fs,
    io::Read as _,
    process::{Child, Command, Stdio},
};

use tokio::net::TcpSocket;
use warren_agent_host::paths::HostPaths;
use warren_agent_probes::OBJECT;
use warren_tests::{Answer, Cli as _, DnsServer, Metrics, Process, Transport, World, ask, image_name, until};

use crate::{
    clusters::conditions::until_condition,
    probes::{
        lifecycle::{layout, unshared},
        object,
    },
};

/// A process in the world's cgroup that works in rounds: a DNS query that fails, and a connection that is refused.
struct Client {
    process: Child,
    _closed_port: TcpSocket,
    _server: DnsServer,
}

impl Client {
    fn start(world: &World) -> Self {
        // Runs until its standard input is closed.
        const SCRIPT: &str = r#"
            echo $$ > "$0/cgroup.procs" || exit
            exec 3<> /dev/udp/127.0.0.1/$1
            while
                printf 'id\1\0\0\1\0\0\0\0\0\0\2nx\4test\0\0\1\0\1' >&3
                read -n 1 -t 60 -u 3 || exit
                true < /dev/tcp/127.0.0.1/$2
                ((++rounds)) && ! read -t 0
            do :; done
            printf $rounds"#;
        let server = DnsServer::start(world.dns_port);
        let closed = TcpSocket::new_v4().expect("a socket");
        closed.bind(([127, 0, 0, 1], 0).into()).expect("a port");
        let ports = [world.dns_port, closed.local_addr().expect("bound").port()];
        let cgroup = HostPaths::default().cgroup2().expect("cgroup v2").join(&world.cgroup_parent()[1..]);
        let mut bash = Command::new("bash");
        bash.args(["-c", SCRIPT]).arg(cgroup).args(ports.map(|port| port.to_string()));
        let process = bash.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
        until("the client works", || (world.agent_metrics().sum("warren_dns_sent_total", &[]) > 0.0).then_some(()));
        Self { process: process.expect("bash runs"), _closed_port: closed, _server: server }
    }

    /// Returns the number of rounds.
    fn stop(mut self) -> f64 {
        assert!(self.process.wait().expect("it runs").success());
        let mut rounds = String::new();
        self.process.stdout.take().expect("a pipe").read_to_string(&mut rounds).expect("text");
        rounds.parse().expect("a number")
    }
}

/// Returns the command of an observer that sees only the sockets of the [`Client`].
fn observer(world: &World, arguments: &[&str]) -> Command {
    let mut command = world.observer_command();
    command.args(["--dns-cgroup", &world.cgroup_parent(), "--dns-timeout-s", "10"]).args(arguments);
    command
}

fn stop_agent(world: &mut World) {
    assert!(world.agent.take().expect("it runs").terminate().success());
}

fn position(bytes: &[u8], part: &[u8]) -> usize {
    // SAFETY: both are valid for their lengths.
    let found = unsafe { libc::memmem(bytes.as_ptr().cast(), bytes.len(), part.as_ptr().cast(), part.len()) };
    found.addr().checked_sub(bytes.as_ptr().addr()).expect("it is there")
}

/// Returns the command with a copy of the agent whose eBPF object differs, in the padding of its ELF header.
pub(crate) fn of_another_build(world: &World, command: &Command) -> Command {
    const PADDING: usize = 15;
    with_patched_object(world, command, &[PADDING], &[1])
}

/// Returns the command with a copy of the agent in which the kernel refuses these functions of the eBPF object.
pub(super) fn with_refused(world: &World, functions: &[&str], command: &Command) -> Command {
    /// `r0 = r9`, which no function has set at its beginning.
    const READ_OF_UNSET_REGISTER: [u8; 8] = [0xbf, 0x90, 0, 0, 0, 0, 0, 0];
    let offsets: Vec<_> = functions.iter().map(|name| object::functions()[name].start).collect();
    with_patched_object(world, command, &offsets, &READ_OF_UNSET_REGISTER)
}

fn with_patched_object(world: &World, command: &Command, offsets: &[usize], patch: &[u8]) -> Command {
    // Up to the machine, which is BPF.
    const HEADER_LEN: usize = 20;
    let (own, other) = (command.get_program(), world.path("warren-agent"));
    let mut program = fs::read(own).expect("readable");
    let object = position(&program, &OBJECT[..HEADER_LEN]);
    for offset in offsets {
        program[object + offset..][..patch.len()].copy_from_slice(patch);
    }
    fs::write(&other, program).expect("writable");
    fs::set_permissions(&other, fs::metadata(own).expect("there").permissions()).expect("ours");
    let mut changed = Command::new(other);
    changed.args(command.get_args()).envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
    changed
}

/// Returns how many of the client's queries and connections were counted.
fn counted(metrics: &Metrics) -> [f64; 2] {
    // A query whose answer was missed is pending, and then a timeout.
    assert_eq!(metrics.sum("warren_dns_pending", &[]), 0.0);
    assert_eq!(metrics.sum("warren_dns_queries_total", &["rcode=\"timeout\""]), 0.0);
    [
        metrics.sum("warren_dns_queries_total", &["rcode=\"nxdomain\""]),
        metrics.sum("warren_tcp_connects_total", &["result=\"refused\""]),
    ]
}

fn lost(metrics: &Metrics, probe: &str) -> f64 {
    let probe = format!("probe=\"{probe}\"");
    let lost = |reason| metrics.sum("warren_probe_events_lost_total", &[&probe, reason]);
    lost("reason=\"reload\"") + lost("reason=\"abandoned\"")
}

/// Returns `warren_probe_up` of the probes that `observe` has.
fn up(world: &World) -> [Option<f64>; 4] {
    let metrics = world.agent_metrics();
    ["lifecycle", "dns", "tcp", "runqueue"]
        .map(|it| metrics.get(&format!("warren_probe_up{{node=\"node-1\",probe=\"{it}\"}}")))
}

#[test]
fn counts_are_exact_across_other_settings_and_builds() {
    let mut world = World::empty("reload");
    world.start_observer_as(observer(&world, &[]));
    let pins = |world: &World| fs::read_dir(layout(world)).expect("pins").count();
    let pins_before = pins(&world);
    let restarts = [
        observer(&world, &["--dns-slow-ms", "500", "--log", "warn"]),
        observer(&world, &["--dns-timeout-s", "11"]),
        of_another_build(&world, &observer(&world, &[])),
    ];
    let client = Client::start(&world);
    for command in restarts {
        stop_agent(&mut world);
        world.start_observer_as(command);
    }
    let rounds = client.stop();
    let metrics = world.agent_metrics();
    assert_eq!(metrics.sum("warren_dns_sent_total", &[]), rounds);
    assert_eq!(counted(&metrics), [rounds; 2]);
    assert_eq!(metrics.sum("warren_dns_unmatched_responses_total", &[]), 0.0);
    assert_eq!(metrics.sum("warren_probe_events_lost_total", &["reason=\"reload\""]), 0.0);
    assert_eq!(pins(&world), pins_before, "no program of the first build is left");
}

#[test]
fn another_layout_takes_over_all_counts_and_counts_what_it_misses() {
    let mut world = World::empty("takeover");
    let upgrade = |world: &mut World| {
        stop_agent(world);
        fs::rename(layout(world), world.pins().join(format!("{:016x}", 1))).expect("bpffs renames");
        world.start_observer_as(observer(world, &[]));
    };
    let read = |world: &World| {
        let metrics = world.agent_metrics();
        (counted(&metrics), ["dns", "tcp"].map(|probe| lost(&metrics, probe)))
    };
    world.start_observer_as(observer(&world, &[]));
    let client = Client::start(&world);
    upgrade(&mut world);
    let rounds = client.stop();
    let before = read(&world);
    for (counted, lost) in before.0.into_iter().zip(before.1) {
        assert!((counted..=counted + lost).contains(&rounds), "{rounds} rounds: {before:?}");
    }
    let named = |world: &World| world.agent_metrics().sum("warren_dns_name_failures_total", &[]);
    until("all failures have their name", || (named(&world) == before.0[0]).then_some(()));

    upgrade(&mut world);
    assert_eq!((read(&world), named(&world)), (before, before.0[0]), "without traffic, nothing is missed");
}

#[test]
fn probes_are_turned_off_and_on_and_attached_again() {
    let mut world = World::empty("switches");
    world.start_observer_as(observer(&world, &[]));
    let first = Client::start(&world).stop();
    stop_agent(&mut world);

    world.start_observer_as(observer(&world, &["--no-tcp-connections", "--no-runqueue-delay"]));
    assert_eq!(up(&world), [Some(1.0), Some(1.0), None, None]);
    let second = Client::start(&world).stop();
    assert_eq!(counted(&world.agent_metrics()), [first + second, 0.0]);
    stop_agent(&mut world);

    world.start_observer_as(observer(&world, &[]));
    assert_eq!(counted(&world.agent_metrics()), [first + second, first]);
    for pin in fs::read_dir(layout(&world)).expect("pins").flatten() {
        if pin.file_name().to_string_lossy().starts_with("link_") {
            fs::remove_file(pin.path()).expect("it is there");
        }
    }
    assert_eq!(up(&world), [Some(0.0); 4]);
    stop_agent(&mut world);

    world.start_observer_as(observer(&world, &[]));
    assert_eq!(up(&world), [Some(1.0); 4]);
    let third = Client::start(&world).stop();
    assert_eq!(counted(&world.agent_metrics()), [first + second + third, first + third]);
}

/// Returns a command to which the kernel seems to lack the type or field with this name.
fn without(world: &World, name: &str, command: &Command) -> Command {
    const BTF: &str = "/sys/kernel/btf/vmlinux";
    let mut btf = fs::read(BTF).expect("readable");
    let at = position(&btf, format!("\0{name}\0").as_bytes());
    btf[at + 1] = b'_';
    fs::write(world.path(name), btf).expect("writable");
    unshared(&["--mount"], &format!("mount --bind {} {BTF} && exec \"$@\"", world.path(name).display()), command)
}

#[test]
fn a_missing_tracepoint_loses_only_its_probe() {
    let mut world = World::empty("no-tracepoint");
    let _server = DnsServer::start(world.dns_port);
    world.start_observer_as(without(&world, "btf_trace_sched_switch", &world.observer_command()));
    assert_eq!(up(&world), [1.0, 1.0, 1.0, 0.0].map(Some));
    let log = world.agent.as_ref().expect("it runs").log();
    assert!(log.contains("probe=\"runqueue\"") && log.contains("sched_switch"), "{log}");
    assert_eq!(ask(Transport::Udp4, world.dns_port, 1, "ok.test", 1, 1), Answer::Code(0));
    assert_eq!(world.agent_metrics().sum("warren_dns_queries_total", &[]), 1.0);
}

#[test]
fn a_missing_field_loses_only_its_probe_and_is_a_condition() {
    let mut world = World::with_containerd("no-field");
    world.start_manager();
    let mut agent = without(&world, "sk_err_soft", &world.agent_command());
    world.agent = Some(Process::start("agent", &mut agent, world.directory.path()));
    world.wait_ready();
    assert_eq!(up(&world), [1.0, 1.0, 0.0, 1.0].map(Some));
    let said = until_condition(&world, "node-1", "probe_failed", true);
    assert!(said.starts_with("tcp: ") && said.contains("no sk_err_soft in struct sock"), "{said}");
}

#[test]
fn a_node_names_the_parts_that_its_kernel_refuses_and_runs_the_rest() {
    let mut world = World::with_containerd("no-parts");
    world.start_manager();
    let mut agent = with_refused(&world, &["read_frame", "on_socket_state"], &world.agent_command());
    world.agent = Some(Process::start("agent", &mut agent, world.directory.path()));
    world.wait_ready();
    assert_eq!(up(&world), [Some(1.0); 4]);
    let said = until_condition(&world, "node-1", "probe_failed", true);
    for expected in [
        "listeners: the time until a container listens is not measured: ",
        "http2: requests over HTTP/2 and gRPC have no results and no times: ",
        "the kernel refuses the eBPF program request_egress: Permission denied (os error 13): R9 !read_ok",
    ] {
        assert!(said.contains(expected), "{said}");
    }

    // An agent that waited for the kernel to report this listener would not look for it until it is gone.
    let script = "sleep 1; httpd -f -p 80 & sleep 8; kill $!; exec sleep 999";
    let _ = world.try_create("web", &["--publish", "target=80"], script).succeeded();
    until("it has been ready", || {
        let nanos: u64 = world.containers("web").first()?["status"]["runtime"]["readyNanos"].as_str()?.parse().ok()?;
        (nanos > 0).then_some(())
    });
    let starts = world.agent_metrics().sum("warren_container_start_duration_seconds_count", &["source=\"kernel\""]);
    assert_eq!(starts, 1.0);
}

#[test]
fn without_the_tracepoint_of_the_oom_killer_no_count_of_kills_is_claimed() {
    let mut world = World::with_containerd("no-oom");
    world.start_observer_as(without(&world, "btf_trace_mark_victim", &world.observer_command()));
    let _ = world.ctr(&["run", "--detach", image_name(), "web", "sleep", "999"]).succeeded();
    let exits = |reason| world.agent_metrics().matching("warren_container_exits_total", &[reason]).count();
    until("its workload has series", || (exits("reason=\"killed\"") > 0).then_some(()));
    assert_eq!(exits("reason=\"oom\""), 0);
    assert_eq!(up(&world), [Some(1.0); 4]);
    let metrics = world.agent_metrics();
    assert_eq!(metrics.get("warren_probe_up{node=\"node-1\",probe=\"oom\"}"), Some(0.0));
    assert_eq!(metrics.matching("warren_container_oom_kills_total", &[]).count(), 0);
}
