//! The running kernel accepts all eBPF programs. `cargo xtask test` also runs this on other kernels, in a machine that
//! has nothing but this test.

use std::{fs, path::PathBuf, process, time::Duration};

use aya::{Ebpf, programs::CgroupSkb};
use warren_agent_host::paths::HostPaths;
use warren_agent_probes::{MAX_WORKLOADS, Maps, OBJECT, Options, Signals, program_names};

/// The programs that the agent loads only if the kernel refuses others.
const SUBSTITUTES: [&str; 2] = ["turns_egress", "turns_ingress"];

/// Settings with all probes on, whose pins and cgroup are removed afterwards.
struct Settings(Options);

impl Settings {
    fn new(is_cluster: bool) -> Self {
        let name = format!("loading-{}-{is_cluster}", process::id());
        Self(Options {
            pin_dir: PathBuf::from("/sys/fs/bpf").join(&name),
            dns_cgroup: name.into(),
            host: HostPaths::default(),
            registered_only: is_cluster,
            dns_timeout: Duration::from_secs(5),
            dns_slow: Duration::from_millis(100),
            dns_ports: vec![53],
            max_workloads: MAX_WORKLOADS,
            signals: Signals::ALL,
        })
    }
}

impl Drop for Settings {
    fn drop(&mut self) {
        let _ = Maps::remove(&self.0.pin_dir);
        let _ = self.0.host.cgroup2().map(|mount| fs::remove_dir(mount.join(&self.0.dns_cgroup)));
    }
}

#[test]
fn every_program_loads() {
    // The verifier skips the code that the settings make unreachable, which differs between a cluster and `observe`.
    for is_cluster in [true, false] {
        let settings = Settings::new(is_cluster);
        let maps = Maps::open(&settings.0).expect("the required probes load");
        assert_eq!(maps.failures(), [""; 0]);
        let absent: Vec<_> = program_names().filter(|name| maps.program(name).is_none()).collect();
        assert_eq!(absent, SUBSTITUTES);
    }

    let mut ebpf = Ebpf::load(OBJECT).expect("the object loads");
    for name in SUBSTITUTES {
        let program: &mut CgroupSkb = ebpf.program_mut(name).expect("there").try_into().expect("its kind");
        program.load().expect("the verifier accepts it");
    }
}
