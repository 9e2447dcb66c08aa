//! The commands that projects' READMEs tell people to type.

use std::{fs, process::Command};

use rustix::process::Signal;
use warren_tests::{Cli as _, Process, Terminal, World, until};

use super::{Project, error};

const COMPOSE: &str = r#"
services:
  db:
    image: $IMAGE
    init: true
    command: sh -c 'sleep 1; exec httpd -f -h /etc'
    user: demo
    healthcheck: {test: wget -qO- 127.0.0.1/group}
  web:
    image: $IMAGE
    init: true
    command: sh -c 'wget -qO- db/group | head -1 >> /starts; echo started; exec httpd -f'
    environment: {MODE: production}
    ports: ["8080:80"]
    secrets: [key]
    volumes: [data:/data, /cache, ./compose.yaml:/settings:ro]
    depends_on: {db: {condition: service_healthy}}
secrets: {key: {environment: IMAGE}}
volumes: {data: }
"#;

#[test]
fn run_has_the_services_container_and_the_users_streams() {
    let world = World::with_warren("compose-run");
    let project =
        Project::new(&world, &COMPOSE.replace("init: true\n    command: sh -c 'wget", "command: sh -c 'wget"));
    let script =
        "echo $$ $MODE $GIVEN; ls /run/secrets; wget -qO- db/group | head -1; cat >/data/in; echo bad >&2; exit 7";
    let ran = project.shell(&format!("seq 200000 | compose run --rm -e GIVEN=1 web sh -c '{script}'"));
    assert_eq!((ran.code, ran.stdout.as_str()), (7, "1 production 1\nkey\nroot:x:0:\n"), "{ran:?}");
    assert!(ran.stderr.ends_with("bad\n"), "{ran:?}");
    assert_eq!(project.compose("ps --services --filter status=running").succeeded(), "db\n");

    // The reader of the output begins when the container has ended.
    let late = "until compose ps --status exited | grep -q dump; do sleep 0.2; done";
    let dump = format!(
        "compose run -T --name dump --no-deps --entrypoint 'head -n 30000' web /data/in | {{ {late}; tail -1; }}"
    );
    assert_eq!(project.shell(&dump).succeeded(), "30000\n");
    assert!(error(project.compose("run --rm web absent"), 127).contains("absent"));

    let mut terminal = Terminal::start(project.warren_command().args(["compose", "run", "--rm", "web", "sh"]), 30, 90);
    terminal.until("# ");
    terminal.type_in("stty size; exit 3\n");
    terminal.until("30 90");
    assert_eq!(terminal.ended().code(), Some(3));

    let script = "trap 'echo summary; exit 4' INT; echo waiting; sleep 600 & wait";
    let mut command = project.warren_command();
    let interrupted = Process::start(
        "run",
        command.args(["compose", "run", "--rm", "web", "sh", "-c", script]),
        world.directory.path(),
    );
    until("it runs", || {
        (interrupted.log().contains("waiting\n") && project.compose("ps --status running").stdout.contains("web-run"))
            .then_some(())
    });
    interrupted.signal(Signal::INT);
    until("its last words arrive", || interrupted.log().contains("summary").then_some(()));
    assert_eq!(interrupted.wait().code(), Some(4));

    let removed = project.changes("down -v");
    let count = |kind| removed.iter().filter(|line| line.starts_with(kind)).count();
    assert_eq!((count("job"), count("volume")), (1, 2), "only the run without --rm has left something: {removed:?}");
}

#[test]
fn containers_keep_their_files_until_they_are_recreated() {
    let world = World::with_warren("compose-lifecycle");
    let project = Project::new(&world, COMPOSE);
    let shell = |line: &str| project.shell(line).succeeded();
    // Each start adds a line, if the database answers.
    let starts = |count: usize| {
        until(&format!("{count} starts"), || {
            (project.compose("exec web cat /starts").stdout.lines().count() == count).then_some(())
        })
    };
    assert_eq!(shell("compose up -d >&2; echo in | compose exec -T -w /cache web sh -c 'cat >old; pwd'"), "/cache\n");
    starts(1);
    assert!(shell("compose ps web").contains(" 8080:80/tcp"));
    assert!(shell("compose ps | head -1").trim_end().ends_with("PORTS"));
    assert_eq!(shell("compose ls -q"), "shop\n");
    assert_eq!(project.shell("compose exec -u demo web sh -c 'exit $(($(id -u) / 100))'").code, 10);

    assert_eq!(project.compose("stop").stderr, "service web stopped\nservice db stopped\n");
    assert_eq!(shell("compose ps -q; compose ls -q; compose logs --no-log-prefix --tail all web"), "started\n");
    assert!(error(project.compose("exec web true"), 1).contains("no container is running"));
    assert!(!project.warren_line("problems").stdout.contains("shop/"));
    shell("compose start web");
    starts(2);
    project.write("compose.yaml", format!("{COMPOSE}# edited"));
    assert!(shell("compose restart 2>&1").starts_with("warning: ./compose.yaml has changed"));
    project.write("compose.yaml", COMPOSE);
    starts(3);
    shell("compose stop; compose up");
    starts(4);
    // The stack's history has the moment at which it was stopped.
    let _ = project.warren_line("stack rollback shop");
    starts(4);

    shell("compose up --wait --force-recreate web");
    starts(1);
    shell("compose cp web:/cache/old .");
    assert_eq!(fs::read_to_string(project.directory.join("old")).expect("a copy"), "in\n");
    assert_eq!(shell("compose up --wait -V web >&2; compose exec web ls /cache"), "");
    assert!(project.changes("up").is_empty());
    let _ = project.warren_line("service rollback shop/web --wait").succeeded();
    assert_eq!(shell("compose down web >&2; compose up --wait >&2; compose exec web ls /cache"), "old\n");

    shell("compose up --wait --scale db=2; compose cp old db:/new");
    assert_eq!(shell("compose exec --index 2 db cat /new; compose ps -q db | wc -l"), "in\n2\n");
}

#[test]
fn work_that_is_cut_short_fails_and_leaves_its_target_whole() {
    let world = World::with_warren("compose-cut-short");
    let project = Project::new(&world, "services: {web: {image: $IMAGE, init: true, command: sleep 600}}");
    let script = r#"
        compose up --wait >&2
        { { compose exec web seq 9000000 || echo "closed output: $?" >&3; } | head -1 >&2; } 3>&1
        compose exec web cat </ || echo "unreadable input: $?"
        echo old >here; compose cp here web:/tmp/there; compose cp here web:/tmp/there
        truncate -s 50G large; compose exec web truncate -s 50G /large"#;
    let mut seen = project.shell(script).succeeded();
    for (source, target, begun) in [
        ("web:/large", "here", "find . -size +999k ! -name large"),
        ("large", "web:/tmp/there", "compose exec web find /tmp -size +999k"),
    ] {
        let mut command = project.warren_command();
        let copy = Process::start("cp", command.args(["compose", "cp", source, target]), world.directory.path());
        until("the copy has begun", || (!project.shell(begun).stdout.is_empty()).then_some(()));
        copy.signal(Signal::INT);
        assert!(!copy.wait().success());
        seen += &project.shell(begun).succeeded();
    }
    seen += &project.shell("head -c 9 here; compose exec web head -c 9 /tmp/there").succeeded();
    assert_eq!(seen, "closed output: 141\nunreadable input: 1\nold\nold\n");
}

#[test]
fn start_fails_with_the_migration_that_it_repeats() {
    let world = World::with_warren("compose-start");
    let compose = r"
services:
  db: {image: $IMAGE, init: true, command: sleep 600}
  migrate: {image: $IMAGE, command: mkdir /data/once, volumes: [/data]}
  web: {image: $IMAGE, init: true, command: sleep 600, depends_on: {migrate: {condition: service_completed_successfully}}}
";
    let project = Project::new(&world, compose);
    let _ = project.compose("up --wait").succeeded();
    assert!(error(project.compose("up --wait --force-recreate migrate"), 1).contains("File exists"));
    let started = project.compose("start");
    assert_eq!((started.code, started.stderr.contains("job migrate started")), (1, true), "{started:?}");
    assert_eq!(project.compose("start db").stderr, "service db is running\n");
}

#[cfg(target_arch = "x86_64")]
#[test]
fn each_command_and_option_of_docker_is_known() {
    let docker = warren_tests::tool("docker-compose-5.5.1/docker-compose");
    let help = |command: &[&str]| World::run(Command::new(&docker).args(command).arg("--help")).succeeded();
    let warren = |words: &[&str]| World::run(World::binary("warren").arg("compose").args(words));
    let commands = regex::Regex::new(r"(?m)^  ([a-z]+)  ").expect("a pattern");
    let options = regex::Regex::new(r"(?m)^  (?:(-\w), |    )(--[a-z-]+)( \w)?").expect("a pattern");
    let overview = help(&[]);
    let mut checked = 0;
    for command in commands.captures_iter(&overview).map(|found| vec![found.extract::<1>().1[0]]).chain([Vec::new()]) {
        if warren(&[&command[..], &["--help"]].concat()).stderr.contains(" is not supported: ") {
            continue;
        }
        let text = help(&command);
        // Options without a value share a call, one for their short forms and one for their long ones.
        let mut calls = vec![Vec::new(), Vec::new()];
        for found in options.captures_iter(&text) {
            for form in 0..2 {
                let Some(option) = found.get(form + 1).map(|option| option.as_str()) else { continue };
                if found.get(3).is_some() { calls.push(vec![option]) } else { calls[form].push(option) }
            }
        }
        for given in calls {
            let answer = warren(&[&command[..], &given, &["--help"]].concat());
            let lacks_value = given.len() == 1 && answer.stderr.contains("a value is required");
            assert!(answer.code == 0 || lacks_value, "{command:?} {answer:?}");
            checked += given.len();
        }
    }
    assert!(checked > 150, "{checked}");
    assert!(warren(&["up", "--exit-code-from", "web"]).failed(2).contains("`warren compose run SERVICE`"));
    assert!(warren(&["--dry-run", "down"]).failed(2).contains("`down --dry-run`"));
}
