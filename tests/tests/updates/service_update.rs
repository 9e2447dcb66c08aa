//! `warren service update`, and what the commands say about its deployments.

use serde_json::{Value, json};
use warren_tests::{Cli as _, EXIT_ON_SIGTERM, Output, World, image_name};

/// Runs `warren` with the words of a line, in which `IMAGE` stands for the demo image.
fn with_image(world: &World, line: &str) -> Output {
    world.warren(&line.replace("IMAGE", image_name()).split_whitespace().collect::<Vec<_>>())
}

fn spec(world: &World) -> Value {
    let shown = with_image(world, "service inspect web --format json").succeeded();
    serde_json::from_str::<Value>(&shown).expect("JSON")["spec"].take()
}

/// Runs a command that must exit with this code and say these words on stderr.
#[track_caller]
fn says(world: &World, line: &str, code: i32, words: &str) {
    let output = with_image(world, line);
    assert!(output.code == code && output.stderr.contains(words), "{line}: {output:?}");
}

#[test]
fn only_what_is_given_changes() {
    let mut world = World::empty("update-fields");
    world.start_manager();
    let create = "service create web --image IMAGE --pull never --replicas 3 --restart on-failure:4 --read-only --env A=1 \
                  --env B=2 --endpoint-mode dnsrr --health tcp://:80 --limit-memory 64M --cap-drop NET_RAW \
                  -p 127.0.0.1:8080:80 -p 53:53/udp --constraint node.labels.a==b --max-per-node 2 -- sleep 9";
    let _ = with_image(&world, create).succeeded();
    let mut expected = spec(&world);
    let update = |options: &str| with_image(&world, &format!("service update web {options}")).succeeded();
    assert_eq!(update("--env A=1 -p 127.0.0.1:8080:80 --constraint node.labels.a==b"), "web unchanged\n");

    let said = update("--env A=3 --env-rm A --env-rm B --health-retries 7 --publish-rm 53/udp");
    assert!(said.starts_with("web updated\n") && said.contains(": 1 -> 3\n"), "{said}");
    expected["container"]["env"] = json!({"A": "3"});
    expected["container"]["healthCheck"]["retries"] = json!(7);
    expected["ports"].as_array_mut().expect("ports").pop();
    assert_eq!(spec(&world), expected);

    says(&world, "service update web --publish-rm 80", 2, "--publish-rm: the service has no \"80/tcp\", only 8080/tcp");
    says(&world, "service update web -p 8080:81", 2, "8080/tcp is published on 127.0.0.1 only");
    says(&world, "service update web --max-surge many", 2, "--max-surge: ");
    says(&world, "service update web --reset health --health-retries 2", 2, "--health: ");
    assert_eq!(spec(&world), expected);

    update("--publish-rm 8080 -p 8080:81 --read-only=false --reset health --reset args --cap-rm net_raw");
    let left = spec(&world).to_string();
    for gone in ["127.0.0.1", "\"readOnly\":true", "\"retries\"", "sleep", "NET_RAW"] {
        assert!(expected.to_string().contains(gone) && !left.contains(gone), "{gone}: {left}");
    }

    // Concurrent updates do not overwrite each other.
    std::thread::scope(|scope| {
        for i in 0..8 {
            scope.spawn(move || update(&format!("--label n{i}=set")));
        }
    });
    assert_eq!(spec(&world)["labels"].as_object().expect("labels").len(), 8);
}

#[test]
fn a_deployment_that_needs_an_operator_says_what_to_run() {
    let world = World::with_warren("update-steer");
    world.create(
        "web",
        1,
        &["--strategy", "canary", "--promotion", "manual", "--update-monitor", "100ms"],
        EXIT_ON_SIGTERM,
    );
    says(&world, "service update web --env V=2 --wait", 0, "run `warren service promote web`");
    assert_eq!(with_image(&world, "service pause web").succeeded(), "deployment of web paused\n");
    says(&world, "service wait web", 1, "run `warren service resume web`");
    says(&world, "service ls", 0, "paused");
    says(&world, "service resume web --wait", 0, "run `warren service promote web`");
    let _ = with_image(&world, "service abort web --wait").succeeded();
    assert_eq!(spec(&world)["container"]["env"]["V"], Value::Null);
    says(&world, "service update web --env V=3 --wait", 0, "run `warren service promote web`");
    says(&world, "service promote web --full --wait", 0, "deployment of web: succeeded; ");
    assert_eq!(world.tasks().len(), 1);
    says(&world, "service promote web", 1, "no deployment in progress");
}

#[test]
fn a_rollback_or_a_missed_deadline_fails_the_wait_and_stays_visible() {
    let world = World::with_warren("update-undone");
    world.create("web", 1, &[], EXIT_ON_SIGTERM);
    let too_big = "service update web --reserve-memory 900G --progress-deadline 2s --wait --on-failure";
    says(&world, &format!("{too_big} rollback"), 1, "error: service web: rolled back: ");
    let _ = with_image(&world, "service wait web").succeeded();
    let listed = with_image(&world, "service ls");
    assert!(listed.stderr.contains("rolled back") && listed.stdout.lines().count() == 2, "{listed:?}");
    for line in ["why web", "why web-1", "why web --format json", "service inspect web"] {
        let said = with_image(&world, line).succeeded();
        assert!(said.contains("rolled back"), "{line}: {said}");
    }
    let said = with_image(&world, &format!("{too_big} continue")).failed(1);
    for words in ["error: service web: ", "not enough memory", "run `warren service rollback web`"] {
        assert!(said.contains(words), "{said}");
    }
}
