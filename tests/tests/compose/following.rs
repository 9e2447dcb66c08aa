//! `warren compose follow`, with Gitea.

use std::{fs, process::Command};

use serde_json::Value;
use warren_tests::{Cli, GitServer, Output, Process, Registry, RegistryOptions, World, find, image_name, run, until};

use super::buildah_environment;

/// Serves `www` on port 8080. `start.sh` is a mounted file too.
const COMPOSE: &str = r#"
services:
  web:
    image: $IMAGE
    command: sh /start.sh
    init: true
    environment: [COLOUR]
    ports: ["8080:8000"]
    volumes: ["./www:/www:ro", "./start.sh:/start.sh:ro"]
"#;
const START: &str = "exec httpd -f -p 8000 -h /www";

/// A cluster, a Git server, and a deployer of the stack `shop`.
struct Team {
    git: GitServer,
    world: World,
}

impl Team {
    fn new(world: World) -> Self {
        let created = world.warren_line("operator create ci --role deployer --stack shop --format json").succeeded();
        let created: Value = serde_json::from_str(&created).expect("JSON");
        let team = Self { git: GitServer::start(&world, "127.0.0.1"), world };
        let mut login = team.deployer("first");
        login.args(["login", created["managers"][0].as_str().expect("an address")]);
        let _ = World::run(login.env("WARREN_LOGIN_TOKEN", created["token"].as_str().expect("a token"))).succeeded();
        team
    }

    /// Returns `warren` for the deployer, as a user whose cache is `home`.
    fn deployer(&self, home: &str) -> Command {
        let mut warren = World::binary("warren");
        warren.env("WARREN_IDENTITY", self.world.path("ci")).env("XDG_CACHE_HOME", self.world.path(home));
        warren.envs(self.git.environment()).envs(buildah_environment(&self.world)).env("IMAGE", image_name());
        // This helper would keep any token that it is shown.
        let store = format!("'credential.helper=store --file {}'", self.world.path(home).join("stored").display());
        warren.env("GIT_CONFIG_PARAMETERS", store);
        warren
    }

    fn follow(&self, home: &str, url: &str, colour: &str) -> Process {
        let mut warren = self.deployer(home);
        warren.args(["compose", "follow", url, "--every", "1s"]).env("COLOUR", colour);
        Process::start(home, &mut warren, self.world.directory.path())
    }

    fn once(&self, options: &str) -> Output {
        let mut warren = self.deployer("first");
        World::run(warren.args(["compose", "follow", &self.git.ssh_url, "--once"]).args(options.split_whitespace()))
    }

    fn shown(&self, line: &str) -> String {
        self.world.warren_line(line).succeeded()
    }

    fn revisions(&self) -> usize {
        let history: Vec<Value> = serde_json::from_str(&self.shown("stack history shop --format json")).expect("JSON");
        history.len()
    }

    fn wait_for_problem(&self, words: &str) {
        until(&format!("a problem says {words}"), || self.problems().contains(words).then_some(()));
    }

    fn problems(&self) -> String {
        let problems: Vec<Value> = serde_json::from_str(&self.shown("problems --format json")).expect("JSON");
        let of_commits =
            problems.iter().filter(|it| it["kind"] == "commit_failed" || it["kind"] == "branch_not_followed");
        of_commits.filter_map(|problem| problem["message"].as_str()).collect()
    }

    fn assert_no_token_in(&self, home: &str) {
        let found = run("grep", &["-rl", &self.git.token, &self.world.path(home).display().to_string()]);
        assert_eq!((found.code, found.stdout.as_str()), (1, ""));
    }

    /// Waits until the followers have had some rounds.
    fn wait_for_rounds(&self) {
        let lists = || self.world.manager_metrics().sum("warren_api_requests_total", &["method=\"ListStacks\""]);
        let before = lists();
        until("the followers have had some rounds", || (lists() >= before + 6.0).then_some(()));
    }
}

fn wait_for_page(text: &str) {
    until(&format!("the site says {text}"), || (run("curl", &["-s", "127.0.0.1:8080"]).stdout == text).then_some(()));
}

fn wait_for_line(follower: &Process, words: &str) {
    until(&format!("the follower says {words}"), || follower.log().contains(words).then_some(()));
}

#[test]
fn a_commit_waits_for_the_migration_of_the_one_before() {
    let team = Team::new(World::with_warren("follow-migration"));
    let _ = team.git.push("Open the shop", &[("compose.yaml", COMPOSE), ("start.sh", START), ("www/index.html", "1")]);
    let follower = team.follow("first", &team.git.ssh_url, "red");
    wait_for_page("1");

    let migration = format!("until [ -e /tmp/migrated ]; do sleep 0.1; done; {START}");
    let _ = team.git.push("Migrate", &[("start.sh", &migration)]);
    let migrating =
        team.world.container_when("shop/web", "it migrates", |it| it["status"]["startup"]["isStarting"] == true);
    let _ = team.git.push("Go on", &[("start.sh", START), ("www/index.html", "2")]);
    wait_for_line(&follower, "waiting for web-1, which is starting");
    assert_eq!(team.revisions(), 2);

    team.shown(&format!("container exec {} touch /tmp/migrated", migrating["id"].as_str().expect("an ID")));
    wait_for_page("2");
}

#[test]
fn each_commit_is_tried_once_and_the_token_is_never_shown() {
    let mut team = Team::new(World::with_warren("follow"));
    let first =
        team.git.push("Open the shop", &[("compose.yaml", COMPOSE), ("start.sh", START), ("www/index.html", "1")]);
    let url = team.git.https_url.replace("//", &format!("//ci:{}@", team.git.token));
    let follower = team.follow("first", &url, "red");
    wait_for_page("1");

    // Only a mounted file changes. The subject stays text.
    let second = team.git.push("Say $(two) & <2>", &[("www/index.html", "2")]);
    wait_for_page("2");
    wait_for_line(&follower, "service web updated");
    assert!(follower.log().contains(&format!("deploying {second} to stack shop")), "{}", follower.log());
    assert!(follower.log().contains("./www"), "it says why: {}", follower.log());
    let history = team.shown("stack history shop");
    assert!(history.contains(&first) && history.contains(&second), "{history}");
    assert!(team.shown("why shop/web").contains(&second));
    let _ = team.shown("service wait shop/web");

    let invalid = team.git.push("Mistype", &[("compose.yaml", "services: [")]);
    team.wait_for_problem(&format!("stack shop: {invalid} cannot be deployed: compose.yaml:"));

    let broken = team.git.push("Crash", &[("compose.yaml", COMPOSE), ("start.sh", "exit 1")]);
    team.wait_for_problem(&format!("stack shop: {broken} was undone: service web was rolled back"));
    assert!(team.shown("why shop/web").contains(&broken));
    let revisions = team.revisions();
    team.wait_for_rounds();
    assert_eq!(team.revisions(), revisions, "it is not tried again");
    // With the follower's clone, it might have to wait for a round, and would say so.
    let once = World::run(team.deployer("other").args(["compose", "follow", &team.git.ssh_url, "--once"]));
    assert!(once.failed(1).contains(&format!("{broken} was undone")));
    wait_for_page("2");

    team.git.stop();
    wait_for_line(&follower, "git fetch failed");
    team.wait_for_problem("stack shop does not follow its branch: git fetch failed");
    assert!(team.problems().contains(&format!("{broken} was undone")));
    team.git.resume();
    team.git.git("git reset --quiet --hard HEAD~2");
    team.git.push("Replace the history", &[("www/index.html", "3")]);
    wait_for_page("3");
    assert_eq!(team.problems(), "");

    let shown = [follower.log(), team.shown("stack inspect shop --format json"), team.shown("events --all-stacks")];
    assert!(!shown.concat().contains(&team.git.token), "{shown:?}");
    team.assert_no_token_in("first");
    let wrong = url.replace(&team.git.token, "not-the-token");
    let refused = World::run(team.deployer("other").args(["compose", "follow", &wrong, "--once"])).failed(1);
    assert!(refused.contains("Authentication failed") && !refused.contains("not-the-token"), "{refused}");
}

#[test]
fn two_followers_do_not_fight_and_only_a_rollback_outlasts_a_round() {
    let team = Team::new(World::with_warren("followers"));
    team.git.push("Open the shop", &[("compose.yaml", COMPOSE), ("start.sh", START), ("www/index.html", "1")]);
    // Their plans differ.
    let https = team.git.https_url.replace("//", &format!("//{}@", team.git.token));
    let followers = [team.follow("first", &team.git.ssh_url, "red"), team.follow("second", &https, "blue")];
    wait_for_page("1");
    let _ = team.shown("service wait shop/web");
    let second = team.git.push("Say 2", &[("www/index.html", "2")]);
    wait_for_page("2");
    let _ = team.shown("service wait shop/web");
    team.wait_for_rounds();
    assert_eq!(team.revisions(), 2, "{:?}", followers.each_ref().map(Process::log));

    team.assert_no_token_in("second");

    let _ = team.shown("service scale shop/web 0");
    until("a follower has restored it", || {
        let logs = followers.each_ref().map(Process::log).concat();
        logs.contains(&format!("stack shop differs from {second}; restoring it")).then_some(())
    });
    wait_for_page("2");

    let _ = team.shown("stack rollback shop --to 1");
    team.wait_for_problem(&format!("{second} was undone: the stack was rolled back to revision 1"));
    team.wait_for_rounds();
    wait_for_page("1");

    team.git.git(&format!("git push --quiet {} HEAD:next", team.git.ssh_url));
    assert!(team.once("--branch next").failed(1).contains("stack shop follows branch main of 127.0.0.1/team/shop"));
    let _ = team.once("--force --wait").succeeded();
    wait_for_page("2");
    assert_eq!(team.problems(), "");
}

#[test]
fn a_commit_is_built_once_and_waits_for_an_image_that_is_not_pushed_yet() {
    let mut world = World::with_containerd("follow-builds");
    let registry = Registry::start(&world, "registry", RegistryOptions::default());
    let mut manager = world.manager_command();
    manager.args(["--registry-plain", &registry.host]);
    world.start_manager_as(manager);
    let team = Team::new(world);

    // No two builds give the same image.
    let dockerfile =
        "FROM scratch\nCOPY busybox /\nRUN [\"/busybox\", \"cp\", \"/proc/sys/kernel/random/uuid\", \"/id\"]\n";
    fs::create_dir(team.git.working_copy().join("shop")).expect("writable");
    fs::copy(find("busybox"), team.git.working_copy().join("shop/busybox")).expect("a copy");
    let built = "services:\n  app: {build: ., command: /busybox true}\n";
    team.git.push("Build", &[("shop/compose.yaml", built), ("shop/Dockerfile", dockerfile)]);
    assert!(team.once("").failed(1).contains("there is no compose.yaml"));
    let once = || team.once("-f shop/compose.yaml --no-cache");
    assert!(once().succeeded().contains("service app created"));
    let again = once();
    assert!(again.stdout.starts_with("stack shop is at commit ") && again.stderr.is_empty(), "{again:?}");

    team.git
        .push("Add web", &[("shop/compose.yaml", &format!("{built}  web: {{image: '{}/web:2'}}\n", registry.host))]);
    assert!(once().failed(1).contains("cannot be deployed yet"));
    team.wait_for_problem("has no image");
    registry.push(&team.world.path("demo.tar"), "web", "2", |_| {});
    assert!(once().succeeded().contains("service web created"));
    assert_eq!(team.problems(), "");

    team.git.push("Break the build", &[("shop/Dockerfile", "FROM scratch\nCOPY missing /\n")]);
    assert!(once().stderr.contains("COPY missing"));
    let held = once().failed(1);
    assert!(held.contains("it is not tried again") && !held.contains("COPY missing"), "{held}");
}

#[test]
fn an_invalid_commit_does_not_take_over_another_project() {
    let team = Team::new(super::only_manager("follow-foreign"));
    let _ = super::Project::new(&team.world, "services: {blog: {image: $IMAGE}}").compose("up").succeeded();
    team.git.push("Mistype", &[("compose.yaml", "services: [")]);
    assert!(team.once("-p shop").failed(1).contains("invalid YAML"));
    team.git.push("Open the shop", &[("compose.yaml", "services: {web: {image: $IMAGE}}")]);
    assert!(team.once("-p shop").failed(1).contains("project shop was deployed from"));
    assert!(team.once("-p shop --force").succeeded().contains("service blog removed"));
}

#[test]
fn a_repeated_wait_fails_again_and_variables_stay_out_of_logs_and_problems() {
    let team = Team::new(World::with_warren("follow-variables"));
    let follow = |options: &str, variables: &[(&str, &str)]| {
        let mut warren = team.deployer("first");
        warren.args(["compose", "follow", &team.git.ssh_url]).args(options.split_whitespace());
        warren.env("DB_PASSWORD", "correct-horse").envs(variables.iter().copied());
        warren
    };
    let web = |more: &str| format!("services:\n  web: {{image: $IMAGE, command: sleep 1000, init: true, {more}}}\n");
    team.git.push("Open the shop", &[("compose.yaml", &web(""))]);
    let _ = team.once("--wait").succeeded();

    team.git.push("Connect", &[("compose.yaml", &web("environment: [DB_PASSWORD]"))]);
    let said = World::run(&mut follow("--once --wait", &[])).succeeded();
    assert!(said.contains("DB_PASSWORD") && !said.contains("correct-horse"), "{said}");
    team.git.push("Mistype", &[("compose.yaml", &web("ports: ['$DB_PASSWORD:80']"))]);
    let _ = World::run(&mut follow("--once", &[])).failed(1);
    team.wait_for_problem("invalid port");
    assert!(!team.problems().contains("correct-horse"), "{}", team.problems());

    team.git.push("Rename", &[("compose.yaml", &format!("name: webshop\n{}", web("")))]);
    let _ = team.once("").failed(1);
    team.wait_for_problem("it renames project shop to webshop");

    team.git.push("Greet", &[("compose.yaml", &web("hostname: '${GREETING:?}'"))]);
    let _ = team.once("").failed(1);
    let restarted = Process::start("restarted", &mut follow("", &[("GREETING", "hi")]), team.world.directory.path());
    wait_for_line(&restarted, "service web updated");
    drop(restarted);

    let migration = "  migrate: {image: $IMAGE, command: 'false'}\n";
    let compose = web("depends_on: {migrate: {condition: service_completed_successfully}}, hostname: new") + migration;
    team.git.push("Migrate", &[("compose.yaml", &compose)]);
    for _ in 0..2 {
        let outcome = team.once("--wait --timeout 20s");
        assert!(outcome.code == 1 && outcome.stderr.contains("migrate"), "{outcome:?}");
    }
}
