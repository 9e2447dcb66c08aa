//! The README's transcripts are what Warren prints.

use warren_tests::{Process, World, until};

use crate::install::manual::{read, transcript::matches};

/// Returns the README's code block that begins with this text.
fn transcript(start: &str) -> String {
    let readme = read("../README.md");
    let mut blocks = readme.split("```").filter_map(|block| block.strip_prefix("console\n"));
    blocks.find(|block| block.starts_with(start)).expect("a transcript").to_owned()
}

#[test]
fn the_readme_opens_with_a_transcript_of_the_tutorial() {
    assert!(read("tutorial.md").contains(&transcript("$ warren why")));
}

#[test]
fn up_prints_the_output_shown_in_the_readme() {
    let world = World::empty("readme-up");
    let up = Process::start("up", &mut world.up_command(), world.directory.path());
    let address = format!("on {}", world.path("none.sock").display());
    let shown = transcript("==> ").replace("on /run/containerd/containerd.sock", &address);
    until("it prints what the README shows", || matches(&shown, &up.log()).then_some(()));
    assert!(up.terminate().success());
}
