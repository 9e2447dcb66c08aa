//! Benchmark of the time that each eBPF program takes for one run.

use std::net::{TcpListener, TcpStream};

use aya::{Ebpf, EbpfLoader, TestRun as _, TestRunOptions, programs::CgroupSkb};
use warren_agent_ebpf::abi::Config;
use warren_agent_probes::{OBJECT, program_names};
use warren_tests::{DnsServer, Transport, World, ask, image_name, until};

use crate::{
    measuring::{SCRIPT, median},
    report::{Report, Table, count},
    section::Section,
};

pub(crate) const SECTION: Section = Section {
    name: "packets",
    measure,
    programs: &["containerd"],
    keys: &["packets", "packets-attached"],
    headline: None,
};

fn measure() -> Report {
    Report::new([packets(), live()])
}

fn load_programs() -> Ebpf {
    let config = Config { dns_ports: [53u16.to_be(), 0, 0, 0], ..Config::default() };
    let mut loader = EbpfLoader::new();
    loader.override_global("CONFIG", &config, true);
    let mut ebpf = loader.load(OBJECT).expect("the object loads");
    for name in ["dns_egress", "dns_ingress", "empty"] {
        let program: &mut CgroupSkb = ebpf.program_mut(name).expect("there").try_into().expect("its kind");
        program.load().expect("the verifier accepts it");
    }
    ebpf
}

const REPEATS: u32 = 300_000;
const ROUNDS: usize = 7;

/// Measures the time that the BPF packet programs take per packet, by the kernel's own clock.
fn packets() -> Table {
    let ebpf = load_programs();
    let cost = |program: &str, packet: &[u8]| {
        let loaded: &CgroupSkb = ebpf.program(program).expect("there").try_into().expect("its kind");
        let mut rounds: Vec<f64> = (0..ROUNDS)
            .map(|_| {
                let options = TestRunOptions { data_in: Some(packet), repeat: REPEATS, ..TestRunOptions::default() };
                loaded.test_run(options).expect("it runs").duration.as_nanos() as f64
            })
            .collect();
        median(&mut rounds)
    };
    let ipv4 = |protocol: u8, payload: &[u8]| {
        let mut frame = vec![0; 12];
        frame.extend([8, 0, 0x45, 0]);
        frame.extend((20 + payload.len() as u16).to_be_bytes());
        frame.extend([0, 0, 0, 0, 64, protocol, 0, 0, 127, 0, 0, 1, 127, 0, 0, 1]);
        frame.extend(payload);
        frame
    };
    let message = b"\x00\x07\x01\x00\x00\x01\x00\x00\x00\x00\x00\x00\x03www\x07example\x04test\x00\x00\x01\x00\x01";
    let udp = |from: u16, to: u16, answer: bool| {
        let mut segment = Vec::new();
        for word in [from, to, 8 + message.len() as u16, 0] {
            segment.extend(word.to_be_bytes());
        }
        segment.extend(message);
        if answer {
            segment[8 + 2] = 0x81;
        }
        ipv4(17, &segment)
    };
    let mut web = vec![0; 1020];
    web[..4].copy_from_slice(&[0x9c, 0x40, 0x01, 0xbb]);
    web[12] = 0x50;
    let web = ipv4(6, &web);
    let empty = cost("empty", &web);

    let title = format!("one packet, median of {ROUNDS} rounds of {}", count(f64::from(REPEATS)));
    let mut table = Table::new("packets", &title, &["time", "above an empty program"]);
    table.row("empty program", [format!("{empty:.0} ns")]);
    for (what, program, packet) in [
        ("egress, not DNS", "dns_egress", &web),
        ("ingress, not DNS", "dns_ingress", &web),
        ("egress, a DNS query (sent again)", "dns_egress", &udp(4000, 53, false)),
        ("ingress, a DNS answer (to nobody)", "dns_ingress", &udp(53, 4000, true)),
    ] {
        let ns = cost(program, packet);
        table.row(what, [format!("{ns:.0} ns"), format!("{:.0} ns", ns - empty)]);
    }
    table
}

const QUERIES: u16 = 5000;
const CONNECTIONS: usize = 5000;

/// Measures the BPF programs where they are attached, by the kernel's run-time statistics: with whole queries and whole
/// containers, which `BPF_PROG_TEST_RUN` cannot produce. Every figure includes the overhead of the statistics' clock.
fn live() -> Table {
    let title = format!("during {QUERIES} DNS queries, {CONNECTIONS} TCP connections and 10 containers");
    let mut table = Table::new("packets-attached", &title, &["time for a run", "runs"]);
    let Ok(_statistics) = aya::sys::enable_stats(aya::sys::Stats::RunTime) else {
        table.row("all programs", ["not measured: the kernel keeps no statistics".to_owned()]);
        return table;
    };

    let mut world = World::with_containerd("live");
    let _server = DnsServer::start(world.dns_port);
    world.start_observer(&[]);
    for id in 0..QUERIES {
        let _ = ask(Transport::Udp4, world.dns_port, id, "ok.test", 1, 1);
    }
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");
    for _ in 0..CONNECTIONS {
        let _client = TcpStream::connect(address).expect("connected");
        drop(listener.accept().expect("accepted"));
    }
    for i in 0..10 {
        let id = format!("live-{i}");
        assert_eq!(world.ctr(&["run", "--detach", image_name(), &id, "sh", "-c", SCRIPT]).code, 0);
        assert_eq!(world.ctr(&["tasks", "kill", "--signal", "SIGTERM", &id]).code, 0);
        until("it has ended", || (world.ctr(&["tasks", "delete", &id]).code == 0).then_some(()));
    }
    let metrics = world.agent_metrics();
    for program in program_names() {
        let label = format!("program=\"{program}\"");
        let runs = metrics.sum("warren_probe_runs_total", &[&label]);
        let ns = metrics.sum("warren_probe_run_seconds_total", &[&label]) * 1e9;
        if runs > 0.0 {
            table.row(&format!("`{program}`"), [format!("{} ns", count(ns / runs)), count(runs)]);
        }
    }
    table
}
