//! Jobs: their output and exit codes, schedules, and the services that depend on them.

use std::fs;

use rustix::process::Signal;
use serde_json::Value;
use warren_tests::{
    Cli as _, EXIT_ON_SIGTERM, ExternalHost, Output, Process, World, image_name, start_two_nodes, until,
};

const WAIT: [&str; 3] = ["--wait", "--timeout", "180"];

fn run(world: &World, options: &[&str], script: &str) -> Output {
    world.warren(&[&["job", "run"], options, &[image_name(), "--", "sh", "-c", script]].concat())
}

fn runs(world: &World, job: &str) -> Vec<Value> {
    let job = world.warren(&["job", "inspect", job, "--format", "json"]).succeeded();
    serde_json::from_str::<Value>(&job).expect("JSON")["runs"].as_array().cloned().unwrap_or_default()
}

fn manifest(kind: &str, name: &str, fields: &str, script: &str) -> String {
    let spec = format!("{{image: {:?}, command: [sh, -c, {script:?}], {fields}}}", image_name());
    format!("--- {{apiVersion: warren.io/v1, kind: {kind}, metadata: {{name: {name}}}, spec: {spec}}}\n")
}

#[test]
fn one_off_jobs_share_their_series() {
    let world = World::with_warren("job-series");
    for _ in 0..3 {
        let _ = run(&world, &["--rm"], "true").succeeded();
    }
    let _ = run(&world, &["--rm", "--name", "job-named"], "true").succeeded();
    let mut waiting = world.warren_command();
    waiting.args(["job", "run", "--rm", image_name(), "--", "sh", "-c", EXIT_ON_SIGTERM]);
    let _waiting = Process::start("waiting", &mut waiting, world.directory.path());

    let starts = "warren_container_start_duration_seconds_count";
    for port in [world.agent_port, world.manager_port] {
        let counted = |service| world.metrics(port).sum(starts, &[service]);
        until("all are counted", || (counted("\"job-*\"") == 4.0 && counted("\"job-named\"") == 1.0).then_some(()));
    }
    assert!(world.agent_metrics().sum("warren_container_memory_bytes", &["\"job-*\""]) > 0.0);
    let (_, text) = world.get(world.agent_port, "/metrics").expect("metrics");
    let of_jobs = text.lines().filter(|series| series.contains("\"job-"));
    let own = Vec::from_iter(of_jobs.filter(|series| !series.contains("job-*") && !series.contains("job-named")));
    assert_eq!(own, [""; 0]);
}

#[test]
fn a_job_prints_its_exact_output_and_exits_with_its_code() {
    let world = World::with_warren("job-run");
    let output = run(&world, &["--rm"], "echo warning >&2; seq 20000; printf '%40000s' end");
    let expected = (1..=20_000).map(|n| n.to_string() + "\n").collect::<String>() + &format!("{:>40000}", "end");
    assert_eq!((output.code, output.stderr.as_str()), (0, "warning\n"));
    assert!(output.stdout == expected, "{} of {} bytes", output.stdout.len(), expected.len());
    assert_eq!(world.warren(&["job", "ls", "--format", "json"]).succeeded().trim(), "[]");

    let output = run(&world, &["--name", "flaky", "--retries", "1"], "echo try; exit 42");
    assert_eq!((output.code, output.stdout.as_str()), (42, "try\ntry\n"), "{output:?}");
    assert_eq!(world.warren(&["job", "logs", "flaky"]).succeeded(), "try\ntry\n");
    assert_eq!(runs(&world, "flaky")[0]["exitCode"], 42);
    assert!(!world.warren(&["service", "ls"]).succeeded().contains("flaky"));
    let events = world.warren(&["events", "--type", "job"]).succeeded();
    assert!(events.contains("job.failed") && events.contains("run 1: exited with code 42"), "{events}");

    let said = world.warren(&["job", "run", image_name(), "--", "/nonexistent"]).failed(125);
    assert!(said.contains("/nonexistent"), "{said}");
    let Output { code, stderr: said, .. } = run(&world, &["--deadline", "2s", "--reserve-memory", "900G"], "true");
    assert!(code == 124 && said.contains("its deadline has passed") && said.contains("memory"), "{said}");
}

#[test]
fn output_continues_across_restarts_until_ctrl_c_stops_the_run() {
    let mut world = World::with_warren("job-attach");
    let script = "trap 'echo bye; exit 1' TERM; i=0; while :; do echo $i; i=$((i+1)); sleep 0.1; done";
    let mut command = world.warren_command();
    command.args(["job", "run", "--name", "count", "--retries", "3"]);
    let client =
        Process::start("client", command.args([image_name(), "--", "sh", "-c", script]), world.directory.path());
    let wait_for_output = || {
        let before = client.log().len();
        until("more output", || (client.log().len() > before + 10).then_some(()));
    };
    wait_for_output();
    let _ = world.agent.take().expect("it runs").terminate();
    world.start_agent(&[]);
    wait_for_output();
    world.manager.take().expect("it runs").kill();
    world.start_manager();
    wait_for_output();
    assert!(world.warren(&["job", "start", "count"]).failed(1).contains("run 1 has not ended"));
    client.signal(Signal::INT);
    let printed = until("its end", || Some(client.log()).filter(|log| log.ends_with("stopped on request\n")));
    assert_eq!(client.wait().code(), Some(130));
    let (numbers, _) = printed.split_once("bye\n").expect("its last line");
    assert!(numbers.lines().enumerate().all(|(i, line)| line == i.to_string()), "{printed}");
    assert_eq!(world.containers("count").len(), 1);
}

#[test]
fn a_schedule_starts_runs_and_logs_last_as_long_as_their_run() {
    let mut world = World::with_containerd("job-cron");
    world.start_manager();
    world.start_agent(&["--keep-logs-h", "0.0001"]);
    world.wait_ready();
    assert_eq!(run(&world, &["--name", "once"], "echo kept").succeeded(), "kept\n");
    let options = ["--name", "tick", "--schedule", "*/2 * * * * *", "--time-zone", "Asia/Kathmandu", "--keep", "2"];
    assert_eq!(run(&world, &options, "echo tick").succeeded(), "tick\n");
    let first = until("a run succeeds", || runs(&world, "tick").into_iter().find(|run| run["exitCode"] == 0));
    let container = first["containerIds"][0].as_str().expect("an id");
    until("its log expires", || (world.warren(&["container", "logs", container]).code == 3).then_some(()));
    let later = runs(&world, "tick");
    assert!(later[0]["scheduledFor"].as_str() > first["scheduledFor"].as_str() && later.len() <= 3, "{later:?}");
    assert_eq!(world.warren(&["job", "logs", "once"]).succeeded(), "kept\n");
}

#[test]
fn a_migration_runs_once_before_each_version_and_holds_it_back_if_it_fails() {
    let world = World::with_warren("job-migrate");
    let set_secret = |verb: &str| {
        fs::write(world.path("key"), verb).expect("writable");
        let _ = world.warren(&["secret", verb, "key", &world.path("key").to_string_lossy()]).succeeded();
    };
    set_secret("create");
    let _ = world.warren(&["volume", "create", "data"]).succeeded();
    let shared = "secrets: [{source: key}], volumes: ['data:/data']";
    let deploy = |version: u32, code: u32| {
        let web = format!("echo web{version} >> /data/log; {EXIT_ON_SIGTERM}");
        let migrate = format!("sleep 1; echo migrate{version} >> /data/log; exit {code}");
        let fields = format!("{shared}, dependsOn: [migrate], updateConfig: {{monitor: 1s}}");
        world.apply(
            &[manifest("Service", "web", &fields, &web), manifest("Job", "migrate", shared, &migrate)].concat(),
            &WAIT,
        )
    };
    let log = || world.warren(&["container", "exec", "web-1", "--", "cat", "/data/log"]).stdout.replace('\n', " ");
    for version in [1, 2, 2] {
        let _ = deploy(version, 0).succeeded();
    }
    set_secret("update");
    let _ = world.warren(&["service", "wait", "web", "--timeout", "180"]).succeeded();
    let restarted = until("web has started again", || Some(log()).filter(|log| log.matches("web").count() == 3));
    assert_eq!(restarted, "migrate1 web1 migrate2 web2 web2 ");

    let failed = deploy(3, 7);
    assert!(failed.code != 0 && failed.stderr.contains("migrate"), "{failed:?}");
    world.wait_for_reports(1);
    assert_eq!(log(), format!("{restarted}migrate3 "));
    let _ = world.warren(&["stack", "rollback", "default", "--wait", "--timeout", "180"]).succeeded();
    assert_eq!(runs(&world, "migrate").len(), 3);
}

#[test]
fn a_cycle_and_a_bad_schedule_are_refused_by_field() {
    let mut world = World::empty("job-refused");
    world.start_manager();
    let cycle = [manifest("Job", "a", "dependsOn: [b]", "true"), manifest("Service", "b", "dependsOn: [a]", "true")];
    let job = |fields| world.apply(&manifest("Job", "a", fields, "true"), &WAIT);
    for (output, field, why) in [
        (world.apply(&cycle.concat(), &WAIT), "dependsOn", "a -> b"),
        (job("schedule: '0 0 30 2 *'"), "spec.schedule", "matches no date"),
        (job("schedule: '@daily', timeZone: Berlin"), "spec.timeZone", "IANA"),
        (run(&world, &["--schedule", "61 * * * *"], "true"), "--schedule", "not a cron expression"),
    ] {
        let said = output.failed(2);
        assert!(said.contains(field) && said.contains(why), "{said}");
    }
    let _ = world.warren(&["job", "inspect", "a"]).failed(3);
}

#[test]
fn runs_outlast_the_absence_of_their_agent() {
    let (mut world, _other, _second) = start_two_nodes("job-absence", &[]);
    let jobs = ["short", "long"];
    let _ = world.warren_line("node cordon node-2").succeeded();
    for job in jobs {
        let _ = run(&world, &["--name", job, "--detach"], "until [ -e /tmp/go ]; do sleep 0.2; done").succeeded();
        until("it runs", || (runs(&world, job)[0]["state"] == "JOB_RUN_STATE_RUNNING").then_some(()));
    }
    let _ = world.warren_line("node uncordon node-2").succeeded();
    let finish = |world: &World, job: &str| {
        let container = runs(world, job)[0]["containerIds"][0].clone();
        let (_, pid) = world.tasks().into_iter().find(|(id, _)| container == **id).expect("it still runs");
        fs::write(format!("/proc/{pid}/root/tmp/go"), "").expect("writable");
    };

    world.agent.take().expect("it runs").kill();
    let message = until("the node is down", || runs(&world, "long")[0]["message"].as_str().map(str::to_owned));
    assert!(message.starts_with("waits for node node-1, which is down"), "{message}");
    finish(&world, "short");
    world.start_agent(&["--advertise-addr", ExternalHost::HERE]);
    let outcome = |job| until("it has ended", || runs(&world, job).pop().filter(|run| run["endedAt"].is_string()));
    let short = outcome("short");
    finish(&world, "long");
    for run in [short, outcome("long")] {
        assert_eq!(run["state"], "JOB_RUN_STATE_SUCCEEDED", "{run}");
        assert_eq!(run["containerIds"].as_array().map(Vec::len), Some(1));
    }
}
