//! A value that may be secret is shown only to those who may read it and ask for it, and is stored nowhere in clear.

use std::process::Command;

use warren_tests::{Cli, Process, World, run, until};

use super::roles::Machine;
use crate::compose::Project;

const OLD: &str = "0ld-c4n4ry";
const NEW: &str = "n3w-c4n4ry";

#[test]
fn plans_and_histories_have_no_values_unless_they_are_asked_for() {
    const COMPOSE: &str = "
services:
  db: {image: $IMAGE, command: 'sleep 600 $WORD', environment: {DB_PASSWORD: $WORD}, labels: {widget.key: $WORD}}
";
    let mut world = World::empty("quiet-plans");
    world.start_manager();
    let mut project = Project::new(&world, COMPOSE);
    project.environment = vec![("WORD", OLD.to_owned())];
    let _ = project.compose("up").succeeded();
    project.environment = vec![("WORD", NEW.to_owned())];

    let check = |run: &dyn Fn(&str) -> String, command: &str| {
        for format in ["table", "json"] {
            let printed = run(&format!("{command} --format {format}"));
            assert!(printed.contains("DB_PASSWORD") && !printed.contains("c4n4ry"), "{command}: {printed}");
        }
        let asked = run(&format!("{command} --show-values"));
        assert!(asked.contains(OLD) && asked.contains(NEW), "{command}: {asked}");
    };
    check(&|command| project.compose(command).succeeded(), "up --dry-run");
    let _ = project.compose("up").succeeded();
    for command in ["stack history shop", "service history shop/db", "stack rollback shop --to 1 --dry-run"] {
        check(&|command| world.warren_line(command).succeeded(), command);
    }
    assert!(world.warren_line("service inspect shop/db --format json").succeeded().contains(NEW));
    let undone = world.warren_line("service rollback shop/db --to 1").succeeded();
    assert!(undone.contains("DB_PASSWORD") && !undone.contains("c4n4ry"), "{undone}");
}

#[test]
fn a_viewer_can_neither_read_nor_follow_nor_search_for_a_secret_in_a_log() {
    const COMPOSE: &str = r#"
services:
  db:
    image: $IMAGE
    init: true
    secrets: [word]
    command: sh -c 'while :; do echo "open with $$(cat /run/secrets/word)"; sleep 1; done'
secrets: {word: {file: word}}
"#;
    let world = World::with_warren("masked-logs");
    let project = Project::new(&world, COMPOSE);
    project.write("word", OLD);
    let _ = project.compose("up").succeeded();
    until("it is logged", || world.warren_line("service logs shop/db").stdout.contains(OLD).then_some(()));
    std::fs::create_dir(world.path("project")).expect("the directory in which operators work");
    let invitation = world.warren_line("operator create vera --role viewer").succeeded();
    let vera = Machine::log_in(&world, "vera", &invitation).expect("admitted");

    let read = vera.warren_line("service logs shop/db").succeeded();
    assert!(read.contains("open with (hidden)") && !read.contains(&OLD[..5]), "{read}");
    assert_eq!(vera.warren_line(&format!("service logs shop/db --grep {}", &OLD[..7])).stdout, "");
    assert!(vera.warren_line("service logs shop/db --grep open").stdout.contains("(hidden)"));

    let mut follow: Command = vera.warren_command();
    let follower = Process::start(
        "follower",
        follow.args(["service", "logs", "shop/db", "-f", "--tail", "0"]),
        world.directory.path(),
    );
    let followed =
        until("lines are followed", || Some(follower.log()).filter(|log| log.matches("open with").count() > 2));
    assert!(!followed.contains(&OLD[..5]), "{followed}");
}

#[test]
fn the_file_of_a_secret_is_not_sent_with_a_directory_that_has_it() {
    const COMPOSE: &str = r#"
services:
  web: {image: $IMAGE, init: true, command: httpd -f, volumes: [".:/app:ro"]}
  db: {image: $IMAGE, init: true, command: httpd -f, secrets: [word, linked]}
secrets:
  word: {file: keys/word}
  linked: {file: link}
"#;
    let world = World::with_warren("secret-in-source");
    let project = Project::new(&world, COMPOSE);
    for (file, content) in [("keys/word", OLD), ("keys/other", NEW), ("keys/README", "public")] {
        project.write(file, content);
    }
    std::os::unix::fs::symlink("keys/other", project.directory.join("link")).expect("a link");

    // At first without the service that has the secrets.
    for command in ["up --wait web", "up --wait"] {
        let up = project.compose(command);
        assert!(up.code == 0 && up.stderr.contains("./keys/word is left out"), "{up:?}");
        assert_eq!(world.warren_line("container exec shop/web-1 -- ls /app/keys").succeeded(), "README\n");
    }
    assert_eq!(world.warren_line("container exec shop/db-1 -- cat /run/secrets/word").succeeded(), OLD);
    let directories = ["manager", "agent"].map(|name| world.path(name).display().to_string());
    assert_eq!(run("grep", &["-rlD", "skip", "c4n4ry", &directories[0], &directories[1]]).stdout, "");
}
