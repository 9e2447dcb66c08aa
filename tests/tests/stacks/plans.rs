//! Plans and stacks on the command line: `apply`, `delete`, `export`, `stack`, and `--stack` of the other commands.

use std::{fs, process::Command};

use serde_json::{Value, json};
use warren_tests::{Cli, EXIT_ON_SIGTERM, World, image_name, until};

fn manifest(kind: &str, name: &str, spec: &str) -> String {
    format!("---\napiVersion: warren.io/v1\nkind: {kind}\nmetadata: {{name: {name}}}\nspec: {{{spec}}}\n")
}

/// A service whose container prints the secret `key`.
fn service(name: &str, more: &str) -> String {
    let command = format!(r#"[sh, -c, "cat /run/secrets/key; echo; {EXIT_ON_SIGTERM}"]"#);
    manifest("Service", name, &format!("image: {}, command: {command}, secrets: [key], {more}", image_name()))
}

fn ingress(host: &str) -> String {
    manifest("Ingress", "site", &format!("rules: [{{host: {host}, paths: [{{service: web, port: 80}}]}}]"))
}

/// Two services, with all that they use except the secret `key`.
fn application() -> String {
    [
        service("web", "env: {MODE: slow}, configs: [motd]"),
        service("db", r#"volumes: ["data:/data"]"#),
        manifest("Volume", "data", ""),
        manifest("Config", "motd", r#"stringData: "a\n---\nb\n\n""#),
    ]
    .concat()
}

fn key(value: &str) -> String {
    manifest("Secret", "key", &format!("stringData: {value}"))
}

/// Runs command lines in the directory of a world.
struct Shell(World);

impl Shell {
    /// Starts only a manager.
    fn without_nodes(name: &str) -> Self {
        let mut shell = Self(World::empty(name));
        shell.0.start_manager();
        until("the manager leads", || (shell.warren_line("--stack prod service ls").code == 0).then_some(()));
        shell
    }

    fn command(&self, line: &str) -> Command {
        let mut command = self.warren_command();
        command.args(line.split(' '));
        command
    }

    fn ok(&self, line: &str) -> String {
        self.warren_line(line).succeeded()
    }

    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.ok(&format!("{line} --format json"))).expect("JSON")
    }

    /// Returns a column of a table, with its heading.
    fn column(&self, line: &str, index: usize) -> Vec<String> {
        self.ok(line).lines().filter_map(|row| Some(row.split_whitespace().nth(index)?.to_owned())).collect()
    }

    fn complete(&self, line: &str) -> String {
        let mut command = self.command(&format!("-- warren {line}"));
        command.env("_CLAP_COMPLETE_INDEX", line.split(' ').count().to_string());
        World::run(command.env("WARREN_COMPLETE", "bash").env("_CLAP_IFS", "\n")).succeeded()
    }

    fn write(&self, file: &str, text: &str) {
        let path = self.0.path(file);
        fs::create_dir_all(path.parent().expect("a directory")).and_then(|()| fs::write(path, text)).expect("writable");
    }
}

impl Cli for Shell {
    const WAIT_TIMEOUT: Option<&'static str> = None;

    fn warren_command(&self) -> Command {
        let mut command = World::binary("warren");
        command.env("WARREN_MANAGER", self.0.manager_address()).current_dir(self.0.directory.path());
        command
    }
}

#[track_caller]
fn assert_says(text: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| text.contains(part)), "not all of {parts:?} are in:\n{text}");
}

#[test]
fn a_refused_apply_leaves_nothing_and_names_both_stacks() {
    let shell = Shell::without_nodes("refusals");
    shell.write("app.yaml", &(application() + &key("one")));
    shell.write("host.yaml", &ingress("shop.example"));
    shell.write("port.yaml", &service("edge", r#"ports: ["8080:80"]"#));
    shell.write("named.yaml", &manifest("Volume", "more, stack: prod", ""));
    shell.ok("--stack prod apply -f app.yaml -f host.yaml -f port.yaml");
    for (file, cause) in [("host.yaml", "shop.example"), ("port.yaml", "8080"), ("named.yaml", "metadata.stack")] {
        let error = shell.warren_line(&format!("--stack staging apply -f app.yaml -f {file}")).failed(2);
        assert_says(&error, &[file, cause, "prod", "staging"]);
    }
    assert_says(&shell.warren_line("apply -f app.yaml -f named.yaml").failed(2), &["is prod", "is in default"]);
    assert_eq!(shell.warren_line("--stack= apply -f app.yaml").code, 2);
    // The services that use the secret add no errors to its own.
    shell.write("app.yaml", &(application() + &manifest("Secret", "key", "data: '*'")));
    assert_says(&shell.warren_line("--stack staging apply -f app.yaml").failed(2), &["is not base64"]);
    assert_eq!(shell.column("stack ls", 0), ["NAME", "prod"]);

    shell.ok("apply -f named.yaml");
    assert_eq!(shell.json("volume inspect prod/more")["stack"], "prod");
    let routed = shell.json("--stack staging ingress test shop.example");
    assert_eq!((&routed["ingress"], &routed["backends"][0]["ready"]), (&json!("prod/site"), &json!(0)));
    shell.ok("ingress update prod/site --path /shop");
    shell.ok("service create rest --image localhost/rest");
    shell.ok("ingress create rest --service rest --port 80");
    assert_eq!(
        ["other.example", "shop.example"].map(|url| shell.warren_line(&format!("ingress test {url}")).code),
        [0, 3]
    );
}

#[test]
fn prune_and_delete_remove_only_what_they_are_asked_to() {
    let shell = Shell::without_nodes("prune");
    shell.write("app/key.yaml", &key("one"));
    shell.write("app/more/rest.yaml", &application());
    shell.ok("apply -R -f app");
    shell.ok("--stack other apply -R -f app");
    shell.ok("volume create by-hand");
    let before = shell.ok("export");

    shell.write("empty.yaml", "");
    shell.write("broken.yaml", "kind: [");
    shell.write("comment.yaml", "---\n# Source: db\n");
    for (files, code, why) in [
        ("app", 2, "rest.yaml was skipped"),
        ("empty.yaml", 2, "nothing to apply"),
        ("app/key.yaml -f empty.yaml", 2, "empty.yaml is empty"),
        ("app/key.yaml -f comment.yaml", 2, "comment.yaml is empty"),
        ("app/key.yaml -f broken.yaml", 2, "broken.yaml:1"),
        ("app/key.yaml -f missing.yaml", 1, "missing.yaml"),
    ] {
        let refused = shell.warren_line(&format!("apply --prune -f {files}"));
        assert!(refused.code == code && refused.stderr.contains(why), "{files}: {}", refused.stderr);
    }
    shell.ok("apply --prune -f app -f app/more");
    shell.ok("apply -f app/key.yaml");
    for command in ["apply --prune -f app/key.yaml", "delete -R -f app", "stack rm default"] {
        let plan = shell.ok(&format!("{command} --dry-run"));
        assert_says(&plan, &["service web would be removed", "volume data would be kept"]);
    }
    assert_says(&shell.warren_line("delete -f app/key.yaml").failed(1), &["key", "web"]);
    assert_eq!(shell.warren_line("stack rm").code, 2);
    assert_eq!(shell.ok("export"), before);

    let pruned = shell.ok("apply --prune -f app/key.yaml --wait");
    assert_says(&pruned, &["service web removed", "config motd removed", "volume data kept"]);
    assert_eq!(shell.ok("apply --prune --volumes -f app/key.yaml"), "secret key unchanged\nvolume data removed\n");
    assert_eq!(shell.column("volume ls", 1), ["NAME", "by-hand"]);

    assert_says(&shell.ok("--stack other delete -R -f app"), &["secret key removed", "volume data kept"]);
    assert_says(&shell.warren_line("--stack other delete -R -f app").failed(3), &["service web", "other"]);
    assert_eq!(shell.ok("--stack other delete -R -f app --volumes --ignore-not-found"), "volume data removed\n");
    assert_eq!(shell.column("stack ls", 0), ["NAME", "default"]);
}

#[test]
fn an_export_applies_unchanged_and_to_another_stack() {
    let shell = Shell::without_nodes("export");
    shell.write("app.yaml", &(application() + &key("hunter2") + &ingress("shop.example")));
    shell.ok("--stack prod apply -f app.yaml");
    let exported = shell.ok("export prod");
    assert!(!exported.contains("hunter2") && !exported.contains("aHVudGVyMg"), "{exported}");
    shell.write("exported.yaml", &exported);
    assert_eq!(shell.column("--stack prod apply --prune -f exported.yaml", 2), ["unchanged"; 6]);

    shell.ok("--stack prod delete -f exported.yaml --volumes");
    assert_eq!(shell.json("stack inspect prod")["objects"], json!([{"kind": "OBJECT_KIND_SECRET", "name": "key"}]));
    assert_says(&shell.warren_line("--stack copy apply -f exported.yaml").failed(2), &["secret key"]);
    shell.write("key.yaml", &key("another"));
    shell.ok("--stack copy apply -f key.yaml");
    shell.ok("--stack copy apply -f exported.yaml");
    assert_eq!(shell.ok("--stack copy export"), exported);
}

#[test]
fn the_same_files_run_as_two_stacks() {
    let shell = Shell(World::with_warren("stacks"));
    shell.write("app.yaml", &application());
    for stack in ["prod", "staging"] {
        shell.write("key", &format!("key-of-{stack}"));
        shell.ok(&format!("--stack {stack} secret create key key"));
        shell.ok(&format!("--stack {stack} apply -f app.yaml --wait"));
    }
    lists_are_by_stack(&shell);
    containers_are_reached_by_stack(&shell);
    a_dry_run_shows_fields_and_effects_but_no_secret(&shell);

    let prod = shell.column("stack ps prod", 0);
    shell.write("key", "new");
    let updated = shell.warren_line("--stack staging secret update key key");
    assert_says(&updated.stderr, &["restarting service db", "restarting service web"]);
    assert_eq!(updated.succeeded(), "key updated (sequence 2)\n");
    shell.ok("--stack prod service scale staging/web 2 --wait");
    assert_says(&shell.ok("stack rm staging --wait"), &["service web removed", "volume data kept"]);
    assert_eq!(shell.0.tasks().len(), 2);
    assert_eq!(shell.ok("stack rm staging --volumes"), "volume data removed\n");
    assert_says(&shell.warren_line("stack ps staging").failed(3), &["staging"]);
    assert_eq!(shell.column("stack ps prod", 0), prod);

    assert_says(&shell.warren_line("node drain node-1 --wait").stderr, &["prod/db-1"]);
    assert!(!shell.ok("stack ps prod").contains("running"));
}

fn lists_are_by_stack(shell: &Shell) {
    for (kind, count) in [("service", 2), ("container", 2), ("secret", 1), ("config", 1), ("volume", 1)] {
        let listed = |options: &str| shell.json(&format!("{kind} ls{options}")).as_array().expect("a list").len();
        assert_eq!(["", " --stack prod", " -A"].map(listed), [0, count, 2 * count], "{kind}");
    }
    assert_eq!(shell.column("volume ls -A", 0), ["STACK", "prod", "staging"]);
    assert_eq!(shell.column("stack ls", 2), ["READY", "2/2", "2/2"]);
    assert_says(&shell.ok("events"), &["prod/web", "staging/web"]);
    let events = World::run(shell.command("events").env("WARREN_STACK", "prod")).succeeded();
    assert!(events.contains("prod/web") && !events.contains("staging"), "{events}");
    for (line, completed) in [
        ("service rm w", ""),
        ("--stack prod service rm w", "web"),
        ("service rm prod/w", "prod/web"),
        ("stack rm st", "staging"),
        ("service ls --stack pr", "prod"),
    ] {
        assert_eq!(shell.complete(line), completed, "{line}");
    }
}

fn containers_are_reached_by_stack(shell: &Shell) {
    assert_says(&shell.warren_line("container exec web-1 true").failed(3), &["web-1"]);
    assert_eq!(shell.ok("--stack prod container exec web-1 cat /run/secrets/key"), "key-of-prod");
    assert_eq!(shell.ok("--stack prod container exec staging/web-1 cat /run/secrets/key"), "key-of-staging");
    shell.ok("--stack staging container cp key db-1:/data");
    assert_eq!(
        ["prod", "staging"].map(|stack| shell.ok(&format!("container exec {stack}/db-1 ls /data"))),
        ["", "key\n"]
    );
    shell.ok("--stack prod container kill web-1 --signal CONT");
    let logs = until("both have logged", || Some(shell.ok("stack logs prod")).filter(|logs| logs.lines().count() == 2));
    assert!(logs.lines().all(|line| line.ends_with("key-of-prod")), "{logs}");
    assert_eq!(shell.ok("--stack prod container logs web-1"), "key-of-prod\n");
}

fn a_dry_run_shows_fields_and_effects_but_no_secret(shell: &Shell) {
    let state = || (shell.ok("export prod"), shell.json("secret inspect prod/key"));
    let before = state();
    shell.write("next.yaml", &(application().replace("slow", "fast") + &key("hunter2")));
    let plans = ["table", "json", "yaml"]
        .map(|format| shell.ok(&format!("--stack prod apply -f next.yaml --dry-run --show-values --format {format}")));
    assert_says(
        &plans[0],
        &[
            "secret key would be updated\n",
            "service web would be updated\n  ~ spec.env.MODE: slow -> fast\n  replaces 1 container",
            "old one first: it writes to volume data",
        ],
    );
    for plan in plans {
        assert_says(&plan, &["spec.env.MODE"]);
        assert!(["hunter2", "aHVudGVyMg", "key-of-prod"].iter().all(|value| !plan.contains(value)), "{plan}");
    }
    assert_eq!(state(), before);
}
