//! Services with `autoscale`.

mod following;
mod sleeping;
mod waking;
mod with_database;

use serde_json::Value;
use warren_tests::{Cli, World, free_port, run, until};

/// Answers `/` with "hello", on port 80.
pub(crate) const HTTPD: &str = "mkdir -p /tmp/www; echo hello > /tmp/www/index.html; exec httpd -f -p 80 -h /tmp/www";
const SLEEPY: [&str; 3] = ["--idle-after", "5s", "--init"];

/// Creates a service that sleeps after 5 s, and returns its published port.
pub(crate) fn create_sleeper(world: &World, name: &str, options: &[&str], script: &str) -> u16 {
    let port = free_port();
    world.create(name, 1, &[&SLEEPY[..], &["--publish", &format!("{port}:80")], options].concat(), script);
    port
}

fn inspect(cli: &impl Cli, service: &str) -> Value {
    serde_json::from_str(&cli.warren(&["service", "inspect", service, "--format", "json"]).succeeded()).expect("JSON")
}

fn is(cli: &impl Cli, service: &str, phase: &str) -> bool {
    inspect(cli, service)["scaling"]["phase"] == format!("SCALING_PHASE_{phase}")
}

/// Waits until a service is asleep, and its containers have ended.
pub(crate) fn wait_asleep(cli: &impl Cli, service: &str) {
    until(&format!("{service} is asleep"), || {
        let have_ended =
            || !cli.warren(&["service", "ps", service, "--format", "json"]).succeeded().contains("RUNNING");
        (is(cli, service, "ASLEEP") && have_ended()).then_some(())
    });
}

/// Returns the messages of a service's events of a type, the oldest first.
fn events(cli: &impl Cli, kind: &str, service: &str) -> Vec<String> {
    let listed = cli.warren(&["events", "--all-stacks", "--type", kind, "--format", "json"]).succeeded();
    let events = listed.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    events.filter(|it| it["objectName"] == service).map(|it| it["message"].as_str().expect("text").to_owned()).collect()
}

/// Makes one request, without a retry.
#[track_caller]
fn get(url: &str) -> String {
    run("curl", &["--silent", "--show-error", "--fail-with-body", "--max-time", "90", url]).succeeded()
}
