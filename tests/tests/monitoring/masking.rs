//! What Warren quotes of a container's output has none of its secrets.

use std::fs;

use warren_tests::{Cli as _, Webhook, World, run, until};

use super::incidents::{server, until_told, visit};

const PASSWORD: &str = "c0rrect/horse+staple";
/// The part of it that all its plain spellings have, and its base64 after `app:`.
const TRACES: [&str; 2] = ["c0rrect", "YzBycmVjdC9ob3JzZStzdGFwbGU"];
const LOG_PASSWORD: &str = r#"p=$(cat /run/secrets/db); basic=$(printf %s "$p" | base64)
    echo "error: cannot reach postgres://app:$p@db with $(echo $p | sed s,/,%2F,) or $basic" >&2"#;
const QUOTED: &str = "error: cannot reach postgres://app:(hidden)@db with (hidden) or (hidden)";

fn create_secret(world: &World, stack: &str) {
    fs::write(world.path("value"), format!("{PASSWORD}\n")).expect("writable");
    let _ =
        world.warren_line(&format!("secret create db --stack {stack} {}", world.path("value").display())).succeeded();
}

/// Creates a service that fails all requests, and logs its password each time.
fn create_failing(world: &World, stack: &str) {
    create_secret(world, stack);
    let script = format!("cat >/tmp/fail <<'END'\n{LOG_PASSWORD}; false\nEND\n{}", server("sh /tmp/fail"));
    world.create("web", 1, &["--publish=8080:8000", "--secret=db", "--stack", stack], &script);
    let _ = world.warren_line(&format!("ingress create site --stack {stack} --service web --port 8000")).succeeded();
}

#[track_caller]
fn assert_no_trace(told: &str) {
    assert!(TRACES.iter().all(|trace| !told.contains(trace)), "{told}");
}

fn incident_id(world: &World) -> String {
    until("there is an incident", || {
        let listed = world.warren_line("incident ls").succeeded();
        Some(listed.lines().nth(1)?.split_whitespace().next()?.to_owned())
    })
}

#[test]
fn a_logged_password_is_in_no_answer_notification_or_record() {
    let world = World::with_warren("masking");
    let webhook = Webhook::start("127.0.0.1");
    let with_token = webhook.url.replace("://", "://:token@");
    for (name, options, server) in [
        ("slack", "--type slack", &webhook.url),
        ("ntfy", "--type ntfy", &with_token),
        ("open-topic", "--type ntfy", &webhook.url),
        ("quiet", "--no-log-lines", &webhook.url),
    ] {
        let _ = world.warren_line(&format!("notifier create {name} {options} --url {server}/{name}")).succeeded();
    }
    create_failing(&world, "default");
    let visitors = visit(80);

    let id = incident_id(&world);
    for command in ["why web", "why web --format json", "problems", &format!("incident inspect {id}")] {
        assert_no_trace(&until_told(|| world.warren_line(command).succeeded(), &[QUOTED]));
    }
    assert_no_trace(&world.warren_line("why web --evidence").succeeded());
    let sent = |path| Vec::from_iter(webhook.received(path).into_iter().map(|request| request.body)).join("\n");
    assert_no_trace(&until_told(|| sent("/ntfy"), &[QUOTED]));
    assert_no_trace(&until_told(|| sent("/slack"), &["(hidden)"]));
    for path in ["/quiet", "/open-topic"] {
        let told = until_told(|| sent(path), &["web fails"]);
        assert!(!told.contains("cannot reach"), "{path}: {told}");
    }
    assert_eq!(run("grep", &["-r", TRACES[0], &world.path("manager").display().to_string()]).code, 1);
    assert!(world.warren_line("service logs web").stderr.contains(PASSWORD), "the log itself stays as it is");

    assert!(world.warren(&["incident", "rm", &id]).failed(1).contains("has not ended"));
    let _ = visitors.stop();
    let _ = world.warren_line("service rm web").succeeded();
    let _ = world.warren_line("ingress rm site").succeeded();
    until("it can be removed", || (world.warren(&["incident", "rm", &id]).code == 0).then_some(()));
    let _ = world.warren(&["incident", "inspect", &id]).failed(3);
}

#[test]
fn a_secret_stays_hidden_after_its_container_and_its_value_have_gone() {
    let mut world = World::with_warren("masking-later");
    create_secret(&world, "default");
    let options = ["--secret=db", "--restart=never", "--env=API_TOKEN=two words"];
    let script = format!("{LOG_PASSWORD}; echo \"with $API_TOKEN\"; exit 3");
    let _ = world.try_create("web", &options, &script).succeeded();
    let ended = world.container_when("web", "it has failed", |it| it["status"]["exitCode"] == 3);
    let why = |world: &World| world.warren(&["why", ended["id"].as_str().expect("an id")]).succeeded();
    assert_no_trace(&until_told(|| why(&world), &[QUOTED, "with (hidden)"]));

    let is_forgotten = || fs::read_dir(world.path("secrets")).expect("a directory").next().is_none();
    until("the node has no value in memory", || is_forgotten().then_some(()));
    let _ = world.agent.take().expect("it runs").terminate();
    world.start_agent(&[]);
    assert_no_trace(&until_told(|| why(&world), &[QUOTED, "with (hidden)"]));
}

#[test]
fn the_output_of_a_health_check_is_masked_before_it_is_shortened() {
    let world = World::with_warren("masking-check");
    create_secret(&world, "default");
    // Its last 200 bytes begin within the password.
    let check = "--health=exec:sh /tmp/check";
    let options = ["--secret=db", "--init", "--health-interval=1s", check];
    let script = "echo 'cat /run/secrets/db; printf %0190d 7; false' >/tmp/check; sleep 600";
    let _ = world.try_create("web", &options, script).succeeded();
    let told = until_told(|| world.warren_line("why web").succeeded(), &["0007"]);
    assert!(told.contains("(hidden) 000") && !told.contains("staple"), "{told}");
}

/// `cargo xtask upgrade` runs this with the programs of an earlier release.
mod conversion {
    use super::*;

    #[test]
    fn what_a_release_has_stored_is_masked() {
        const SCHEMA_WITH_INCIDENTS: u64 = 19;
        let mut world = World::with_containerd("masking-released");
        world.is_previous = true;
        world.start_manager();
        world.start_agent(&[]);
        world.wait_ready();
        let info = world.warren_line("cluster info --format json").succeeded();
        let info: serde_json::Value = serde_json::from_str(&info).expect("JSON");
        if info["schema"].as_u64() != Some(SCHEMA_WITH_INCIDENTS) {
            // Earlier releases store no log lines, and later ones mask them.
            return;
        }
        let [working, failing] = ["working", "failing"].map(|name| {
            let webhook = Webhook::start("127.0.0.1");
            let _ = world.warren_line(&format!("notifier create {name} --url {}/", webhook.url)).succeeded();
            webhook
        });
        failing.set_status(503);
        create_failing(&world, "shop");
        let visitors = visit(80);
        let inspect = format!("incident inspect {}", incident_id(&world));
        until_told(|| world.warren_line(&inspect).succeeded(), &[PASSWORD]);
        until("the other notifier is told", || working.received("/").into_iter().find(|it| it.body.contains(PASSWORD)));
        let _ = visitors.stop();

        let _ = world.manager.take().expect("it runs").terminate();
        failing.set_status(200);
        world.is_previous = false;
        world.start_manager();
        assert_no_trace(&until_told(|| world.warren_line(&inspect).succeeded(), &[QUOTED]));
        let delivered = || String::from_iter(failing.received("/").into_iter().map(|request| request.body));
        assert_no_trace(&until_told(delivered, &[QUOTED]));
    }
}
