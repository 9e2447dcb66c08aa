//! What `--wait` and `service wait` report.

use std::{
    process::Command,
    time::{Duration, Instant},
};

use warren_tests::{Cli, EXIT_ON_SIGTERM, Inside, Output, Terminal, World, image_name, until};

/// Timeout for updates that succeed, also on a slow machine.
const PATIENT: [&str; 2] = ["--timeout", "180"];

/// Runs `warren` with the defaults of `--timeout` and of `--stable`, which [`World::binary`] sets to 0.
struct Defaults<'a>(&'a World);

impl Cli for Defaults<'_> {
    const WAIT_TIMEOUT: Option<&'static str> = None;

    fn warren_command(&self) -> Command {
        let mut command = self.0.warren_command();
        command.env_remove("WARREN_STABLE_S");
        command
    }
}

fn create_and_wait(world: &World, name: &str, options: &[&str], script: &str) -> Output {
    Defaults(world).try_create(name, &[&["--wait"], options].concat(), script)
}

/// A manifest of a service of the demo image.
fn manifest(name: &str, replicas: u32, command: &str) -> String {
    format!(
        "apiVersion: warren.io/v1\nkind: Service\nmetadata: {{name: {name}}}\nspec:\n  image: {}\n  replicas: {replicas}\n  \
         command: {command}\n  stopTimeout: 2s\n",
        image_name()
    )
}

fn apply_and_wait(world: &World, texts: &[String], options: &[&str]) -> Output {
    Defaults(world).apply(&texts.join("---\n"), &[&["--wait"], options].concat())
}

#[test]
fn apply_waits_until_every_container_is_updated() {
    let world = World::with_warren("wait-update");
    let loops = format!("[sh, -c, {EXIT_ON_SIGTERM:?}]");
    let _ = apply_and_wait(&world, &[manifest("web", 3, &loops)], &PATIENT).succeeded();
    let wrong = apply_and_wait(&world, &[manifest("web", 3, "[/nonexistent]")], &["--timeout", "12"]);
    let said = wrong.failed(1);
    assert!(said.contains("service web is not ready after ") && said.contains("web-"), "{said}");
    assert!(said.contains("/nonexistent") && said.contains("no such file"), "{said}");
    // A corrected version replaces the failing one, and no earlier container is left when the command returns.
    let marked = format!("[sh, -c, {:?}]", format!(": marked; {EXIT_ON_SIGTERM}"));
    let _ = apply_and_wait(&world, &[manifest("web", 3, &marked)], &PATIENT).succeeded();
    let commands: Vec<_> = Inside::all(&world, "web").iter().map(|inside| inside.proc("cmdline")).collect();
    assert!(commands.len() == 3 && commands.iter().all(|command| command.contains(": marked")), "{commands:?}");
    // Without a change there is nothing to wait for, not even the five seconds of `--stable`.
    let _ = apply_and_wait(&world, &[manifest("web", 3, &marked)], &["--timeout", "1"]).succeeded();
    // Names every service that fails.
    let (one, two) = (manifest("one", 1, "[/nonexistent]"), manifest("two", 1, "[/nonexistent]"));
    let said = apply_and_wait(&world, &[one, two, manifest("web", 3, &marked)], &["--timeout", "5"]).failed(1);
    assert!(said.contains("service one is") && said.contains("service two is") && !said.contains("web"), "{said}");
}

#[test]
fn all_services_of_an_apply_share_one_timeout() {
    // No node joins, so all stay pending.
    let mut world = World::empty("wait-shared");
    world.start_manager();
    let services: Vec<_> = (0..40).map(|number| manifest(&format!("s{number}"), 1, "[sh]")).collect();
    let began = Instant::now();
    let said = apply_and_wait(&world, &services, &["--timeout", "3"]).failed(1);
    assert!(said.contains("is not ready after"), "{said}");
    // No machine is slow enough to blur three seconds with forty times as much.
    assert!(began.elapsed() < Duration::from_secs(40 * 3), "one after the other: {:?}", began.elapsed());
}

#[test]
fn waiting_fails_when_containers_exit_early() {
    let world = World::with_warren("wait-crash");
    let said = create_and_wait(&world, "never", &["--restart", "never"], "exit 4").failed(1);
    assert!(said.contains("never-1 failed: exited with code 4"), "{said}");
    assert_eq!(Defaults(&world).warren(&["service", "wait", "never"]).code, 4);
    let said = create_and_wait(&world, "late", &["--restart", "never"], "sleep 2; exit 5").failed(1);
    assert!(said.contains("late-1 failed: exited with code 5"), "{said}");
    let said = create_and_wait(&world, "again", &["--timeout", "15", "--restart-delay", "100ms"], "sleep 0.5; exit 3")
        .failed(1);
    assert!(said.contains("again-1 failed") && said.contains("exited with code 3"), "{said}");
    let options = ["--timeout", "15", "--limit-memory", "32M"];
    let said =
        create_and_wait(&world, "oom", &options, "dd if=/dev/zero of=/dev/null bs=64M count=1; exit 9").failed(1);
    assert!(said.contains("oom-1 failed") && said.contains("out of memory"), "{said}");
    // It does not wait for a restart that does not come: the harness would kill it before this timeout.
    let given_up = ["--restart-max-attempts", "2", "--restart-delay", "100ms", "--timeout", "3600"];
    let said = create_and_wait(&world, "given-up", &given_up, "exit 6").failed(1);
    assert!(said.contains("given-up-1 failed: exited with code 6"), "{said}");
    // Containers that existed before the command must also run for long enough.
    let young = [manifest("young", 1, "[sh, -c, \"sleep 4; exit 1\"]")];
    let _ = apply_and_wait(&world, &young, &["--timeout", "1"]).failed(1);
    until("it runs", || (!Inside::all(&world, "young").is_empty()).then_some(()));
    let said = apply_and_wait(&world, &young, &["--timeout", "15", "--stable", "60"]).failed(1);
    assert!(said.contains("young-1 failed"), "{said}");
    // Containers that are expected to exit may do so.
    let _ = create_and_wait(&world, "job", &["--restart", "never", "--replicas", "2"], "exit 0").succeeded();
    assert_eq!(Defaults(&world).warren(&["service", "wait", "job"]).code, 0);
}

#[test]
fn services_can_be_waited_for_by_name() {
    let world = World::with_warren("wait-name");
    let arguments = ["service", "create", "job", "--image", image_name(), "--restart", "on-failure"];
    let script = ["--restart-max-attempts", "2", "--restart-delay", "100ms", "--", "sh", "-c", "sleep 1; exit 7"];
    let _ = Defaults(&world).warren(&[&arguments[..], &script[..]].concat()).succeeded();
    let said = Defaults(&world).warren(&["service", "wait", "job", "--timeout", "1"]).failed(1);
    assert!(said.contains("service job has not ended after 1 s: job-1 is "), "{said}");
    let said = Defaults(&world).warren(&["service", "wait", "job"]).failed(7);
    assert!(said.contains("service job exited with code 7"), "{said}");
    world.create("web", 2, &[], EXIT_ON_SIGTERM);
    let _ = Defaults(&world).warren(&["service", "wait", "web"]).succeeded();
    let said = Defaults(&world).warren(&["service", "wait", "web", "--for", "ended", "--timeout", "1"]).failed(1);
    assert!(said.contains("web-1 is running"), "{said}");
    assert_eq!(Defaults(&world).warren(&["service", "wait", "none"]).code, 3);
    let missing = create_and_wait(&world, "missing", &["--restart", "never"], "x");
    assert_eq!(missing.code, 1);
    // The client continues with another manager when its own is down; here it is the same one after a restart.
    let waiting = std::thread::scope(|scope| {
        let mut world = world;
        let address = world.manager_address();
        let options = ["--health", "exec:test -e /tmp/well", "--health-interval", "1s", "--health-start-period", "1m"];
        let mut arguments = vec!["--manager", &address, "service", "create", "slow", "--image", image_name(), "--wait"];
        arguments.extend(options);
        arguments.extend(["--", "sh", "-c", "sleep 8; touch /tmp/well; sleep 600"]);
        let mut command = World::binary("warren");
        command.args(arguments);
        let waiting = scope.spawn(move || World::run(&mut command));
        until("it is there", || (Defaults(&world).warren(&["service", "inspect", "slow"]).code == 0).then_some(()));
        until("it runs", || (!Inside::all(&world, "slow").is_empty()).then_some(()));
        if let Some(manager) = world.manager.take() {
            manager.kill();
        }
        world.start_manager();
        let waiting = waiting.join().expect("no panic");
        let _ = world.warren(&["service", "rm", "slow", "web", "--wait"]).succeeded();
        waiting
    });
    let _ = waiting.succeeded();
}

#[test]
fn several_services_are_removed_in_parallel() {
    let world = World::with_warren("wait-rm");
    let ignores = "trap '' TERM; while :; do sleep 0.1; done";
    for name in ["a", "b", "c"] {
        world.create(name, 1, &["--stop-timeout", "1h"], ignores);
    }
    let removed = std::thread::scope(|scope| {
        let removing = scope.spawn(|| world.warren_line("service rm a none b c --wait"));
        // No container ends by itself, so the command cannot have waited for one before it removed the next service.
        until("all are removed", || {
            (world.warren_line("service ls --format json").succeeded().trim() == "[]").then_some(())
        });
        assert!(!removing.is_finished(), "it waits for the containers");
        assert_eq!(world.tasks().len(), 3);
        kill_containers(&world);
        removing.join().expect("no panic")
    });
    assert_eq!((removed.code, removed.stdout.as_str()), (3, "a removed\nb removed\nc removed\n"), "{}", removed.stderr);
    until("nothing is left", || world.leftovers().is_empty().then_some(()));
    world.create("d", 2, &["--stop-timeout", "30"], ignores);
    let said = Defaults(&world).warren(&["service", "rm", "d", "--wait", "--timeout", "1"]).failed(1);
    assert!(said.contains("containers of d are still there after 1 s: d-1 on node-1; d-2 on node-1"), "{said}");
    kill_containers(&world);
}

fn kill_containers(world: &World) {
    for (_, pid) in world.tasks() {
        let _ = warren_tests::run("kill", &["-9", &pid.to_string()]);
    }
}

#[test]
fn waiting_shows_progress_on_a_terminal() {
    let world = World::with_warren("progress");
    let mut create = world.warren_command();
    create.args(["service", "create", "web", "--image", image_name()]);
    create.args(["--replicas", "2", "--health", "exec:test -e /tmp/well", "--health-interval", "200ms"]);
    create.args(["--health-retries", "100", "--wait"]);
    create.args(["--", "sh", "-c", &format!("sleep 2; touch /tmp/well; {EXIT_ON_SIGTERM}")]);
    let mut terminal = Terminal::start(&mut create, 24, 80);
    let _ = terminal.until("web 0/2 (web-");
    let _ = terminal.until("has not passed a health check");
    let _ = terminal.until("web 2/2");
    assert!(terminal.ended().success());
}

#[test]
fn a_running_migration_is_progress_and_a_failed_one_ends_the_wait() {
    let world = World::with_warren("wait-migration");
    let stack = |migration: &str| {
        let job = manifest("migrate", 1, &format!("[sh, -c, {migration:?}]"));
        let web = manifest("web", 1, &format!("[sh, -c, {EXIT_ON_SIGTERM:?}]")) + "  dependsOn: [migrate]\n";
        [job.replace("kind: Service", "kind: Job").replace("  replicas: 1\n", ""), web]
    };
    let said = apply_and_wait(&world, &stack("echo begin; echo no table; exit 3"), &[]).failed(1);
    for words in ["job migrate has not completed", "service web: waits for job migrate to complete"] {
        assert!(said.contains(words), "{said}");
    }
    assert!(said.contains(":\n  begin\n  no table\n") && said.matches("no table").count() == 1, "{said}");
    assert!(Defaults(&world).warren(&["service", "ls"]).stderr.contains("web: waits for job migrate"));
    assert!(Defaults(&world).warren(&["why", "web"]).succeeded().contains("web: waits for job migrate"));
    // A timeout that is given is a total.
    let said = apply_and_wait(&world, &stack("sleep 75"), &["--timeout", "1"]).failed(1);
    assert!(said.contains("service web is not ready after") && said.contains("waits for job migrate"), "{said}");
    std::thread::scope(|scope| {
        let stalled = scope.spawn(|| create_and_wait(&world, "big", &["--reserve-memory", "900G"], EXIT_ON_SIGTERM));
        let scaled = world.warren_command().args(["service", "scale", "web", "1", "--wait"]).output().expect("it runs");
        let progress = String::from_utf8_lossy(&scaled.stderr);
        assert!(scaled.status.success() && progress.contains(" s: web 0/1 (waits for job migrate"), "{progress}");
        assert_eq!(Inside::all(&world, "web").len(), 1);
        let said = stalled.join().expect("no panic").failed(1);
        assert!(said.contains("service big is not ready after"), "{said}");
    });
}
