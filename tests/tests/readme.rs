//! Runs the commands of the transcripts in the README and docs/guides/command-line.md. Their output must match except for IDs, times
//! and similar values.

use std::fs;

use warren_tests::{Cli as _, Output, Process, World, until};

/// Returns the only `console` block of a page, whose path is relative to the workspace.
fn transcript(page: &str) -> String {
    let text = fs::read_to_string(format!("{}/../{page}", env!("CARGO_MANIFEST_DIR"))).expect("readable");
    let blocks: Vec<&str> = text.split("```console\n").skip(1).collect();
    assert_eq!(blocks.len(), 1, "{page} must have one transcript");
    blocks[0].split("```").next().unwrap_or_default().to_owned()
}

/// Length of an id in a table, in characters.
const SHORT_ID: usize = 12;

/// Normalises a line by replacing what differs between runs: words with a digit, ids (one in fifty has no digit), the
/// hostname, the UI's token, and the width of columns.
fn shape(line: &str) -> String {
    let word = |word: &str| match word {
        "vm" | "node-1" => "HOST".to_owned(),
        word if word.contains("#token=") => "LINK".to_owned(),
        word if word.contains("node=\"") => word.split('{').next().unwrap_or_default().to_owned(),
        word if word.chars().any(|c| c.is_ascii_digit()) => {
            // Keeps the service in a container's name.
            match word.rsplit_once('-') {
                Some((service, slot)) if slot.chars().all(|c| c.is_ascii_digit()) => format!("{service}-N"),
                _ => "N".to_owned(),
            }
        }
        word if word.len() == SHORT_ID && word.chars().all(|c| c.is_ascii_lowercase()) => "N".to_owned(),
        word => word.to_owned(),
    };
    line.split_whitespace().map(word).collect::<Vec<_>>().join(" ")
}

/// Whether `printed` matches what a page shows, where a line of dots stands for any number of lines.
fn matches(shown: &[&str], printed: &[&str]) -> bool {
    match (shown.split_first(), printed.split_first()) {
        (None, None) => true,
        (Some((dots, rest)), _) if dots.trim() == "..." => {
            matches(rest, printed) || printed.split_first().is_some_and(|(_, printed)| matches(shown, printed))
        }
        (Some((line, shown)), Some((found, printed))) => shape(line) == shape(found) && matches(shown, printed),
        _ => false,
    }
}

fn lines(text: &str) -> Vec<&str> {
    text.lines().filter(|line| !line.trim().is_empty()).collect()
}

fn run(world: &World, command: &str) -> Output {
    let words: Vec<&str> = command.split_whitespace().collect();
    match words.as_slice() {
        ["target/debug/warren", arguments @ ..] => world.warren(arguments),
        ["curl", "-s", "127.0.0.1:9464/metrics", "|", "grep", wanted] => {
            let (_, text) = world.get(world.manager_port, "/metrics").expect("metrics");
            let found = text.lines().filter(|line| line.contains(wanted) && !line.starts_with('#'));
            Output { code: 0, stdout: found.map(|line| format!("{line}\n")).collect(), stderr: String::new() }
        }
        _ => panic!("this test cannot run {command:?}"),
    }
}

#[test]
fn readme_commands_print_the_output_shown() {
    let world = World::with_warren("readme");
    let arguments = ["service", "create", "demo", "--image", "localhost/warren-demo", "--replicas", "3", "--wait"];
    let _ = world.warren(&arguments).succeeded();
    until("the containers are timed", || {
        (world.manager_metrics().sum("warren_container_start_duration_seconds_count", &[]) == 3.0).then_some(())
    });
    let session = transcript("docs/guides/command-line.md");
    let mut commands = 0;
    for command in session.split("# ").skip(1) {
        let (command, shown) = command.split_once('\n').unwrap_or((command, ""));
        commands += 1;
        let shown = lines(shown);
        // The kernel's durations reach the manager shortly after the container runs.
        let mut last = String::new();
        let mut ran = None;
        until(&format!("{command} prints what docs/guides/command-line.md shows"), || {
            // Only read-only commands may be repeated.
            let repeats = ["ls", "ps", "curl"].iter().any(|verb| command.split_whitespace().any(|word| word == *verb));
            if repeats || ran.is_none() {
                ran = Some(run(&world, command));
            }
            let output = ran.as_ref().expect("it ran");
            last = format!("{}{}", output.stdout, output.stderr);
            let silent = shown.is_empty();
            let fits = matches(&shown, &lines(&last)) || (silent && output.code == 0);
            assert!(fits || repeats, "{command} printed\n{last}and not\n{}", shown.join("\n"));
            fits.then_some(())
        });
    }
    assert_eq!(commands, 8);
}

#[test]
fn up_prints_the_output_shown_in_the_readme() {
    let world = World::empty("readme-up");
    let up = Process::start("up", &mut world.up_command(), world.directory.path());
    let address = format!("on {}", world.path("none.sock").display());
    let shown = transcript("README.md").replace("on /run/containerd/containerd.sock", &address);
    let shown = lines(&shown);
    until("it prints what the README shows", || matches(&shown, &lines(&up.log())).then_some(()));
    assert!(up.terminate().success());
}
