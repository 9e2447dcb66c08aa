//! What the manual promises about limits, reservations and confinement, each checked by its effect.

use std::fs;

use warren_tests::image_name;

use super::{Server, provided};

/// Spins while the file /tmp/spin exists, and ends at once when it is stopped.
const WORKER: &str = "trap exit TERM; while :; do while [ -e /tmp/spin ]; do :; done; sleep 1 & wait; done";
/// The services, each with its `resources`.
const SERVICES: [(&str, &str); 4] = [
    ("plain", "{}"),
    ("quarter", "{reservations: {cpus: 0.25, memory: 110M}}"),
    ("more", "{reservations: {cpus: 0.7}}"),
    ("limited", "{limits: {cpus: 0.2, memory: 50M}, pids: 20}"),
];

/// A node on which the services run.
struct Node<'a> {
    server: &'a Server,
}

impl<'a> Node<'a> {
    fn start(server: &'a Server) -> Self {
        let service = |(name, resources)| {
            format!(
                "{{apiVersion: warren.io/v1, kind: Service, metadata: {{name: {name}}}, spec: {{image: {}, init: true, \
                 command: [sh, -c, '{WORKER}'], secrets: [{{source: key, mode: 0555}}], resources: {resources}}}}}",
                image_name()
            )
        };
        server.write("/tmp/services.yaml", SERVICES.map(service).join("\n---\n"));
        server.run("warren apply -f /tmp/services.yaml --wait --timeout 300");
        // systemd takes the controllers away from cgroups that it thinks are its own.
        server.run("systemctl daemon-reload");
        Self { server }
    }

    /// Runs a script in a service's container. Returns its output, also that of errors.
    fn exec(&self, service: &str, script: &str) -> String {
        self.server.try_run(&format!("warren container exec {service}-1 -- sh -c '{script}' 2>&1")).stdout
    }

    /// Returns the directory of a container's cgroup, and that of its files.
    fn paths(&self, service: &str) -> (String, String) {
        let listed = self.server.run(&format!("warren container inspect {service}-1 --format json"));
        let container: serde_json::Value = serde_json::from_str(&listed).expect("JSON");
        let id = container["id"].as_str().expect("an id");
        (format!("/sys/fs/cgroup/warren/{id}"), format!("/proc/{}/root", container["status"]["pid"]))
    }

    /// Returns the share of a core that each of these services gets while all of them spin.
    fn cpu_shares<const N: usize>(&self, services: [&str; N]) -> [f64; N] {
        let paths = services.map(|service| self.paths(service));
        let flags = paths.clone().map(|(_, root)| format!("{root}/tmp/spin")).join(" ");
        let stats = paths.map(|(cgroup, _)| format!("{cgroup}/cpu.stat")).join(" ");
        let read = format!("sed -n 's/^usage_usec //p' {stats}; date +%s%6N");
        let readings = self.server.run(&format!("touch {flags}; sleep 3; {read}; sleep 10; {read}; rm {flags}"));
        let readings: Vec<f64> = readings.lines().map(|line| line.parse().expect("microseconds")).collect();
        let increase = |at: usize| readings[N + 1 + at] - readings[at];
        std::array::from_fn(|at| increase(at) / increase(N))
    }

    fn check_limits(&self) {
        let [limited] = self.cpu_shares(["limited"]);
        assert!((0.1..0.25).contains(&limited), "{limited}");

        let hoard = "sleep 2; dd if=/dev/zero of=/dev/null bs=80M count=1 2>/dev/null; echo $?";
        assert!(self.exec("limited", hoard).ends_with("137\n"));
        assert_eq!(self.exec("plain", hoard), "0\n");
        assert!(self.server.metrics().sum("warren_container_oom_kills_total", &["service=\"limited\""]) >= 1.0);
        // Not containerd's, by which the kernel would kill the agent first.
        let scores = "for i in $(seq 60); do grep -q ^- /proc/$$/oom_score_adj || break; sleep 1; done
                      cat /proc/1/oom_score_adj /proc/$$/oom_score_adj";
        assert_eq!(self.exec("plain", scores), "0\n0\n");

        let fork = "for i in $(seq 30); do sleep 5 & done; wait";
        assert!(self.exec("limited", fork).contains("can't fork"));
        assert_eq!(self.exec("plain", fork), "");
        assert_eq!(self.exec("plain", "cat /sys/fs/cgroup/pids.max; ulimit -n; ulimit -c"), "4096\n1024\n0\n");

        // Log writers have half a core at least.
        let writers = self.server.run("cd /sys/fs/cgroup/warren-logs; cat cpu.max; wc -l <cgroup.procs");
        assert_eq!(writers, format!("50000 100000\n{}\n", SERVICES.len()));
    }

    fn check_reservations(&self) {
        let [plain, quarter, more] = self.cpu_shares(["plain", "quarter", "more"]);
        assert!(plain > 0.1 && quarter > plain && more > quarter, "{plain} {quarter} {more}");

        // The multi-generational LRU only defers reclaiming from a protected cgroup, which gives no certain result.
        self.server.run("echo n >/sys/kernel/mm/lru_gen/enabled");
        // Both cache a file. The kernel then reclaims the machine's memory until one has lost half of it. A
        // reservation that its container does not use would protect the other.
        for service in ["quarter", "plain"] {
            assert_eq!(self.exec(service, "head -c 100000000 /dev/zero >/tmp/file; sync"), "");
        }
        let (reserved, unreserved) = (self.paths("quarter").0, self.paths("plain").0);
        let kept = self.server.run(&format!(
            "while [ $(cat {unreserved}/memory.current) -gt 50000000 ]; do echo 20M >/sys/fs/cgroup/memory.reclaim; done
             cat {reserved}/memory.current"
        ));
        assert!(kept.trim().parse::<u64>().expect("bytes") > 100_000_000, "{kept}");
    }

    fn check_confinement(&self) {
        let label = self.exec("plain", "cat /proc/1/attr/current");
        assert!(label.contains("warren-default"), "{label}");
        for allowed in [
            "sleep 60 & kill $!",
            "sleep 1 & cat /proc/$!/environ >/dev/null",
            // The first process was started by the runtime in another way than this one.
            "kill -0 1 && readlink /proc/1/cwd >/dev/null",
            "grep -q \"NoNewPrivs:.1\" /proc/1/status && grep -q \"Seccomp:.2\" /proc/1/status",
            "[ -z \"$(cat /proc/interrupts /proc/kcore 2>/dev/null; ls /sys/firmware 2>/dev/null)\" ]",
        ] {
            assert_eq!(self.exec("plain", &format!("{allowed} && echo done")), "done\n", "{allowed}");
        }
        for (refused, error) in [
            ("mount -t tmpfs none /tmp", "ermission denied"),
            ("unshare --user true", "Operation not permitted"),
            ("echo 1 >/proc/sys/vm/drop_caches", "Read-only file system"),
            ("echo changeprofile unconfined >/proc/self/attr/current", "write error"),
            ("echo x >/run/secrets/key", "Read-only file system"),
            ("/run/secrets/key", "Permission denied"),
        ] {
            let output = self.exec("plain", refused);
            assert!(output.contains(error), "{refused}: {output}");
        }
    }

    fn remove(self) {
        let names = SERVICES.map(|(name, _)| name).join(" ");
        self.server.run(&format!("warren service rm {names} --wait --timeout 300"));
        self.server.retry("grep -x 0 /sys/fs/cgroup/warren/memory.low");
    }
}

fn check(name: &str, preparation: &str) {
    let server = Server::boot(name);
    server.run(preparation);
    server.init_through_ssh(&provided("WARREN_PACKAGE"));
    server.write("/tmp/demo.tar", fs::read(server.world.path("demo.tar")).expect("an archive"));
    server.run("warren image import /tmp/demo.tar; echo '#!/bin/sh' >/tmp/key; warren secret create key /tmp/key");

    let node = Node::start(&server);
    node.check_confinement();
    node.check_limits();
    node.check_reservations();
    node.remove();
}

#[test]
#[ignore = "run by `cargo xtask test --part hosts`"]
fn containers_are_limited_and_confined_under_runc() {
    // As on Ubuntu. The kernel then adds a container's profile to the runtime's, instead of replacing that.
    check("runc", "sysctl kernel.apparmor_restrict_unprivileged_unconfined=1");
}

#[test]
#[ignore = "run by `cargo xtask test --part hosts`"]
fn containers_are_limited_and_confined_under_crun() {
    check("crun", "mkdir /etc/warren; echo \"oci_runtime = 'crun'\" >/etc/warren/agent.toml");
}
