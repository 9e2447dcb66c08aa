//! `history` and `rollback` of services and stacks, judged by what the containers see.

use serde_json::Value;
use warren_tests::{Cli as _, EXIT_ON_SIGTERM, World, image_name, until};

fn manifest(kind: &str, name: &str, spec: &str) -> String {
    format!("---\napiVersion: warren.io/v1\nkind: {kind}\nmetadata: {{name: {name}}}\nspec: {{{spec}}}\n")
}

/// A service with the secret `key` as a variable and the config `motd` as a file.
fn service(name: &str, mode: &str, update: &str) -> String {
    let container =
        format!(r#"image: {}, command: [sh, -c, "{EXIT_ON_SIGTERM}"], env: {{MODE: {mode}}}"#, image_name());
    let rest =
        format!("secrets: [{{source: key, env: KEY}}], configs: [motd], updateConfig: {{monitor: 0s, {update}}}");
    manifest("Service", name, &format!("{container}, {rest}"))
}

fn in_shop(world: &World, line: &str) -> String {
    world.warren_line(&format!("--stack shop {line}")).succeeded()
}

/// Applies services, with values for their secret and config that end in `version`.
fn apply_version(world: &World, version: u32, services: &[String], options: &str) -> String {
    let key = manifest("Secret", "key", &format!("stringData: hidden{version}"));
    let motd = manifest("Config", "motd", &format!("stringData: hello{version}"));
    let options: Vec<_> = ["--stack", "shop", "--prune"].into_iter().chain(options.split(' ')).collect();
    world.apply(&(key + &motd + &services.concat()), &options).succeeded()
}

/// Waits until the running containers of a service see exactly this, and returns their ids in the same order.
fn until_seen(world: &World, service: &str, expected: &[&str]) -> Vec<String> {
    until(&format!("{service} sees {expected:?}"), || {
        let look = |container: &Value| {
            let id = container["id"].as_str()?;
            let output =
                world.warren(&["container", "exec", id, "sh", "-c", "echo $MODE $KEY $(cat /run/configs/motd)"]);
            (output.code == 0).then(|| (output.stdout.trim().to_owned(), id.to_owned()))
        };
        let mut seen: Vec<_> = world.containers(&format!("shop/{service}")).iter().filter_map(look).collect();
        seen.sort();
        let (seen, ids): (Vec<_>, Vec<_>) = seen.into_iter().unzip();
        (seen == expected).then_some(ids)
    })
}

#[track_caller]
fn assert_says(text: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| text.contains(part)), "not all of {parts:?} are in:\n{text}");
    assert!(!text.contains("hidden"), "a secret is in:\n{text}");
}

const WAIT: &str = "--wait --stable 0";
const OLD: &str = "old hidden1 hello1";
const NEW: &str = "new hidden2 hello2";

#[test]
fn a_service_and_then_its_stack_return_with_their_secrets_and_configs() {
    let world = &World::with_warren("rollbacks");
    apply_version(world, 1, &["web", "api", "pruned"].map(|name| service(name, "old", "")), WAIT);
    apply_version(world, 2, &["web", "api", "added"].map(|name| service(name, "new", "")), WAIT);
    let api = until_seen(world, "api", &[NEW]);
    let changes = ["2 (current)", "root", "~ spec.env.MODE: old -> new", "~ spec.secrets[0].version: 1 -> 2"];
    assert_says(&in_shop(world, "service history web --show-values"), &changes);

    assert_says(&in_shop(world, &format!("service rollback web {WAIT}")), &["web rolled back to revision 1"]);
    let web = until_seen(world, "web", &[OLD]);
    assert_says(&world.warren(&["export", "shop"]).stderr, &["web uses version 1 of motd, which is not exported"]);
    let plan = ["service pruned would be created", "all at once", "stack shop would be rolled back to revision 1"];
    assert_says(&in_shop(world, "stack rollback shop --dry-run"), &plan);
    assert_eq!(until_seen(world, "api", &[NEW]), api);

    assert_says(&in_shop(world, &format!("stack rollback shop {WAIT}")), &["service added removed"]);
    until_seen(world, "api", &[OLD]);
    until_seen(world, "pruned", &[OLD]);
    assert_eq!(until_seen(world, "web", &[OLD]), web, "it had that content already");
    assert_says(&in_shop(world, "stack history"), &["changes outside of apply", "rollback to 1", "~ version: 2 -> 1"]);
}

#[test]
fn a_stack_returns_past_failed_migrations_and_runs_none_again() {
    let world = &World::with_warren("migrations");
    let release = |mode, code: u32| {
        let job = format!(r#"image: {}, command: [sh, -c, "exit {code}"]"#, image_name());
        [
            manifest("Job", "migrate", &job),
            service("web", mode, "").replace("configs:", "dependsOn: [migrate], configs:"),
        ]
    };
    apply_version(world, 1, &release("old", 0), WAIT);
    let web = until_seen(world, "web", &[OLD]);
    apply_version(world, 2, &release("new", 2), "--format json");
    apply_version(world, 3, &release("newer", 3), "--format json");
    let refused = world.warren(&["stack", "rollback", "shop", "--to", "2"]).stderr;
    assert_says(&refused, &["job migrate: it had not succeeded, and web depends on it"]);
    assert!(!in_shop(world, "stack rollback shop --dry-run").contains("runs once"));
    assert_says(&in_shop(world, &format!("stack rollback shop {WAIT}")), &["job migrate updated", "to revision 1"]);
    assert_eq!(until_seen(world, "web", &[OLD]), web);
}

/// Stable pods could not start again once a canary had changed their config (argoproj/argo-rollouts#1297).
#[test]
fn an_old_container_that_ends_during_a_canary_returns_with_its_own_values() {
    let world = &World::with_warren("old-values");
    let web = |mode| [service("web", mode, "strategy: canary, promotion: manual")];
    apply_version(world, 1, &web("old"), WAIT);
    let plan = "after canaries with 10 %, then 50 % of the traffic, promoted by hand";
    assert_says(&apply_version(world, 2, &web("new"), "--dry-run"), &[plan]);
    apply_version(world, 2, &web("new"), WAIT);
    let old = || until_seen(world, "web", &[NEW, OLD]).remove(1);
    let first = old();
    let _ = world.ctr(&["tasks", "kill", "--signal", "KILL", &first]).succeeded();
    let second = until("it is replaced", || Some(old()).filter(|id| *id != first));

    in_shop(world, &format!("service rollback web {WAIT}"));
    assert_eq!(until_seen(world, "web", &[OLD]), [second]);
}
