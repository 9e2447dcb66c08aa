//! Why a workload is slow: OOM kills, CPU limits and busy neighbours, under a manager and in `warren-agent observe`.
//!
//! Other tests take CPU time too, so times are compared with each other and with the kernel's own, never with constants.

use std::{fs, time::Instant};

use warren_tests::{Cli as _, Metrics, World, image_name, until};

const OOM_KILLS: &str = "warren_container_oom_kills_total";
const CPU: &str = "warren_container_cpu_seconds_total";
const THROTTLED: &str = "warren_container_cpu_throttled_seconds_total";
const PERIODS: &str = "warren_container_cpu_periods_total";
const THROTTLED_PERIODS: &str = "warren_container_cpu_throttled_periods_total";
const PRESSURE: &str = "warren_container_pressure_seconds_total";
const DELAY: &str = "warren_container_runqueue_delay_seconds_sum";
const PREEMPTED: &str = "warren_container_preempted_seconds_total";

/// A busy loop on the first CPU.
const SPIN: &str = "taskset 1 sh -c 'while :; do :; done' &";
const MEMORY_LIMIT: u32 = 32 << 20;

/// A machine whose containers Warren runs, or only observes.
struct Node {
    world: World,
    is_observed: bool,
}

impl Node {
    fn managed(name: &str) -> Self {
        Self { world: World::with_warren(name), is_observed: false }
    }

    fn observed(name: &str) -> Self {
        let mut node = Self { world: World::with_containerd(name), is_observed: true };
        node.start_agent();
        node
    }

    fn start_agent(&mut self) {
        if self.is_observed {
            self.world.start_observer(&[]);
        } else {
            self.world.start_agent(&[]);
            self.world.wait_ready();
        }
    }

    /// Starts a workload that runs `jobs` in the background, and returns its container's id.
    fn start(&self, name: &str, cpus: &str, jobs: &str) -> String {
        let script = format!("trap 'exit 0' TERM; {jobs} sleep 1000 & wait");
        let memory = MEMORY_LIMIT.to_string();
        let id = if self.is_observed {
            let id = format!("{name}-{}", self.world.dns_port);
            let (label, cgroup) = (format!("nerdctl/name={name}"), format!("{}/{id}", self.world.cgroup_parent()));
            let run = ["run", "--detach", "--label", &label, "--cgroup", &cgroup, "--cpus", cpus];
            let rest = ["--memory-limit", &memory, image_name(), &id, "sh", "-c", &script];
            let _ = self.world.ctr(&[&run[..], &rest[..]].concat()).succeeded();
            id
        } else {
            self.world.create(name, 1, &["--limit-cpu", cpus, "--limit-memory", &memory], &script);
            self.world.containers(name)[0]["id"].as_str().expect("an id").to_owned()
        };
        let label = self.label(name);
        let kills = until("the workload has series", || {
            self.world.agent_metrics().matching(OOM_KILLS, &[&label]).next().map(|(_, kills)| kills)
        });
        assert_eq!(kills, 0.0);
        id
    }

    /// Ends a workload, and waits until its cgroup is gone.
    fn remove(&self, name: &str, id: &str) {
        let removed = if self.is_observed {
            self.world.ctr(&["tasks", "rm", "--force", id])
        } else {
            self.world.warren(&["service", "rm", name])
        };
        let _ = removed.succeeded();
        until("its cgroup is gone", || self.world.cgroups().iter().all(|it| !it.join(id).exists()).then_some(()));
    }

    fn label(&self, name: &str) -> String {
        format!("{}=\"{name}\"", if self.is_observed { "workload" } else { "service" })
    }

    /// Sums the series of a workload that have `label`, which may be empty.
    fn value(&self, metrics: &Metrics, metric: &str, name: &str, label: &str) -> f64 {
        metrics.sum(metric, &[&self.label(name), label])
    }

    fn current(&self, metric: &str, name: &str) -> f64 {
        self.value(&self.world.agent_metrics(), metric, name, "")
    }

    /// Returns the throttled periods of a container according to the kernel.
    fn throttled_periods(&self, id: &str) -> f64 {
        let files = self.world.cgroups().into_iter().map(|parent| parent.join(id).join("cpu.stat"));
        let stat: String = files.filter_map(|file| fs::read_to_string(file).ok()).collect();
        stat.lines().find_map(|line| line.strip_prefix("nr_throttled ")?.parse().ok()).expect("a CPU limit")
    }
}

fn counts_killed_workers(mut node: Node) {
    let id = node.start("pool", "2", "");
    let tasks = node.world.tasks();
    let killed = |world: &World, name: &str, script: &str| {
        let ended = world.ctr(&["tasks", "exec", "--exec-id", name, &id, "sh", "-c", script]);
        assert_eq!(ended.code, 137, "{}", ended.stderr);
    };
    // `tail` keeps the last line in memory, and this line never ends.
    let greedy = "exec tail /dev/zero";
    killed(&node.world, "first", greedy);
    killed(&node.world, "not-for-memory", "kill -9 $$");
    assert_eq!(node.current(OOM_KILLS, "pool"), 1.0);

    node.world.agent.take().expect("it runs").kill();
    killed(&node.world, "second", greedy);
    killed(&node.world, "third", greedy);
    node.start_agent();
    assert_eq!(node.current(OOM_KILLS, "pool"), 3.0);
    assert_eq!(node.world.tasks(), tasks, "the main process lives");

    let memory = |kind| node.value(&node.world.agent_metrics(), "warren_container_memory_bytes", "pool", kind);
    until("the limit is exported", || (memory("kind=\"limit\"") == f64::from(MEMORY_LIMIT)).then_some(()));
    assert!((1.0..f64::from(MEMORY_LIMIT)).contains(&memory("kind=\"working_set\"")));
    node.remove("pool", &id);
    assert_eq!(node.current(OOM_KILLS, "pool"), 3.0);
    assert_eq!(memory(""), 0.0);
}

#[test]
fn workers_of_a_service_that_run_out_of_memory_are_counted() {
    counts_killed_workers(Node::managed("workers"));
}

#[test]
fn workers_of_an_observed_workload_that_run_out_of_memory_are_counted() {
    counts_killed_workers(Node::observed("workers-seen"));
}

fn tells_limits_from_neighbours(mut node: Node) {
    let limited = node.start("limited", "0.02", SPIN);
    let batch = node.start("batch", "2", SPIN);
    let web = node.start("web", "2", &SPIN.repeat(2));
    until("all are busy", || {
        let behind_itself = node.value(&node.world.agent_metrics(), PREEMPTED, "web", "by=\"web\"");
        (behind_itself > 0.1).then_some(())
    });

    let (began, before) = (Instant::now(), node.world.agent_metrics());
    let growth = |after: &Metrics, metric, name, label| {
        node.value(after, metric, name, label) - node.value(&before, metric, name, label)
    };
    let after = until("they have competed for a while", || {
        let now = node.world.agent_metrics();
        (growth(&now, CPU, "batch", "") > 0.7 && growth(&now, THROTTLED, "limited", "") > 1.5).then_some(now)
    });
    let elapsed = began.elapsed().as_secs_f64();
    node.remove("batch", &batch);
    node.remove("web", &web);
    let grown = |metric, name, label| growth(&after, metric, name, label);

    // Both threads of `web` wait while `batch` runs, and one of them while the other runs.
    for (name, by, expected) in [
        ("web", "by=\"batch\"", 2.0 * grown(CPU, "batch", "")),
        ("web", "by=\"web\"", grown(CPU, "web", "")),
        ("batch", "by=\"web\"", grown(CPU, "web", "")),
        ("web", "", grown(DELAY, "web", "")),
    ] {
        let waited = grown(PREEMPTED, name, by);
        assert!((0.4..2.5).contains(&(waited / expected)), "{name} {by}: {waited} s instead of {expected} s");
    }
    assert_eq!(grown(THROTTLED, "web", ""), 0.0);
    // A neighbour has the CPU whenever throttling ends. If that time counted, `limited` would wait nearly always.
    let throttled = grown(THROTTLED, "limited", "");
    for metric in [DELAY, PREEMPTED] {
        let waited = grown(metric, "limited", "");
        assert!(waited < elapsed - 0.7 * throttled, "{metric}: {waited} s of {elapsed} s, throttled for {throttled} s");
    }
    assert_eq!(grown(PRESSURE, "web", "resource=\"cpu\"") > 0.0, fs::read("/proc/pressure/cpu").is_ok());

    node.world.agent.take().expect("it runs").kill();
    let at_kill = node.throttled_periods(&limited);
    let least = until("it is throttled again", || Some(node.throttled_periods(&limited)).filter(|now| *now > at_kill));
    node.start_agent();
    let counted = node.current(THROTTLED_PERIODS, "limited");
    assert!((least..=node.throttled_periods(&limited)).contains(&counted), "{counted} periods, at least {least}");
    assert!(node.current(PERIODS, "limited") >= counted);

    node.remove("limited", &limited);
    let last = node.world.agent_metrics();
    for metric in [THROTTLED, PERIODS, THROTTLED_PERIODS, PRESSURE, DELAY] {
        for name in ["limited", "web"] {
            assert!(node.value(&last, metric, name, "") >= node.value(&after, metric, name, ""), "{metric} of {name}");
        }
    }
    let behind_batch = |metrics| node.value(metrics, PREEMPTED, "web", "by=\"batch\"");
    assert!(behind_batch(&last) >= behind_batch(&after));
}

#[test]
fn a_busy_service_is_named_but_not_blamed_for_a_cpu_limit() {
    tells_limits_from_neighbours(Node::managed("rivals"));
}

#[test]
fn a_busy_observed_workload_is_named_but_not_blamed_for_a_cpu_limit() {
    tells_limits_from_neighbours(Node::observed("rivals-seen"));
}
