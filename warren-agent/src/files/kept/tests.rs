use std::process::Command;

use tempfile::TempDir;

use super::*;

/// The copies of a node, for one slot.
struct SlotBench {
    directory: TempDir,
    copies: KeptCopies,
}

/// Runs a script in a directory, and returns its output in one line.
fn sh(directory: &Path, script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).current_dir(directory).output().expect("it runs");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Returns each line of each file, like `a/b:text`.
fn content(directory: &Path) -> String {
    sh(directory, "grep -r '' | sort")
}

impl SlotBench {
    fn new() -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        Self { copies: KeptCopies::open(directory.path().join("kept"), |_| true), directory }
    }

    /// Starts a container of the project that this script creates, and returns what it mounts.
    fn start(&self, container: &str, project: &str) -> PathBuf {
        let sources = tempfile::tempdir().expect("a directory");
        sh(sources.path(), &format!("mkdir content; (cd content; {project}); tar cf blob content"));
        let request = CopyRequest {
            container: container.to_owned(),
            key: CopyKey { service: "web".to_owned(), slot: 1, source: ".".to_owned() },
            inherited: None,
            digest: project.to_owned(),
            owner: (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw()),
            mount_points: ["secret".into()].into(),
        };
        self.copies.acquire(&request, &sources.path().join("blob")).expect("a copy")
    }

    fn count(&self) -> usize {
        names(&self.directory.path().join("kept")).count()
    }

    fn displaced(&self) -> String {
        sh(self.directory.path(), "cat kept/*/displaced/* 2>/dev/null | sort")
    }
}

#[test]
fn only_a_copy_that_was_written_to_is_kept() {
    for (script, is_written) in [
        ("cat a; chmod 600 a; mkdir cache; touch secret", false),
        ("echo 2 > a", true),
        ("rm a", true),
        ("touch \"$(printf 'b\\377')\"", true),
    ] {
        let bench = SlotBench::new();
        sh(&bench.start("c", "echo 1 > a"), script);
        assert_eq!(bench.copies.written("c").len(), usize::from(is_written), "{script}");
        bench.copies.release("c");
        assert_eq!(bench.count(), usize::from(is_written), "{script}");
    }
}

#[test]
fn an_update_is_no_write() {
    let bench = SlotBench::new();
    bench.start("old", "echo 1 | tee same changed removed");
    let new = bench.start("new", "echo 1 > same; echo 2 | tee changed added");
    bench.copies.release("old");
    assert_eq!(content(&new), "added:2 changed:2 same:1");
    assert_eq!(bench.copies.written("new"), []);
}

#[test]
fn writes_outlive_a_reboot_and_an_update_but_the_projects_changes_win() {
    let mut bench = SlotBench::new();
    let old = bench.start("old", "mkdir gone; echo 1 | tee edited deleted both gone/readme");
    sh(&old, "rm deleted; echo mine | tee edited both gone/upload");
    bench.copies = KeptCopies::open(bench.directory.path().join("kept"), |_| false);

    let new = bench.start("new", "echo 1 | tee edited deleted; echo 2 > both");
    assert_eq!(content(&new), "both:2 edited:mine gone/upload:mine");
    assert_eq!(bench.displaced(), "mine");
    assert!(!old.exists());
}

#[test]
fn writes_during_an_overlap_reach_whichever_container_remains() {
    for (ended, version) in [("old", 2), ("new", 1)] {
        let bench = SlotBench::new();
        let old = bench.start("old", "echo 1 > version");
        sh(&old, "echo 0 | tee log moved replaced deleted");
        let new = bench.start("new", "echo 2 > version");
        sh(
            &old,
            "echo old >> log; mkdir d; mv moved d; echo old > t; mv t replaced; echo old > race; touch -d @1 race",
        );
        sh(&new, "echo new >> log; rm deleted; echo new | tee race upload");
        assert_eq!(sh(&old, "cat version log"), "1 0 old new", "each has its own code, and both one log");

        bench.copies.release(ended);
        let expected = format!("d/moved:0 log:0 log:new log:old race:new replaced:old upload:new version:{version}");
        assert_eq!(content(if ended == "old" { &new } else { &old }), expected);
        assert_eq!(bench.displaced(), "old");
    }
}

#[test]
fn no_link_leads_a_merge_out_of_the_copy() {
    let bench = SlotBench::new();
    let outside = tempfile::tempdir().expect("a directory");
    sh(outside.path(), "echo host > file");
    let old = bench.start("old", "mkdir d; echo 1 | tee version d/file");
    let new = bench.start("new", "mkdir d; echo 1 > d/file; echo 2 > version");
    sh(&new, &format!("rm -r d; ln -s {} d", outside.path().display()));
    sh(&old, &format!("rm d/file; echo mine > d/other; ln -s {}/file link", outside.path().display()));
    bench.copies.release("old");
    assert_eq!(content(outside.path()), "file:host");
    assert!(new.join("link").is_symlink());
    assert_eq!(bench.displaced(), "mine");
}

#[test]
fn a_volume_gets_the_files_once_on_any_file_system() {
    for parent in [std::env::temp_dir(), "/dev/shm".into()] {
        let bench = SlotBench::new();
        sh(&bench.start("c", "echo 1 > readme"), "mkdir d; echo mine > d/upload; ln -s d link");
        let id = bench.copies.written("c").remove(0).id;
        bench.copies.release("c");
        let volumes = tempfile::tempdir_in(parent).expect("a directory");
        let volume = volumes.path().join("v");
        bench.copies.fill_volume(&id, &volume).expect("filled");
        assert_eq!(sh(&volume, "cat readme link/upload; rm readme"), "1 mine");
        bench.copies.fill_volume(&id, &volume).expect("left alone");
        assert_eq!(content(&volume), "d/upload:mine");
    }
}

#[test]
fn a_discarded_copy_stays_only_for_its_running_container() {
    let bench = SlotBench::new();
    let old = bench.start("old", "echo 1 > a");
    sh(&old, "echo mine > a");
    let id = bench.copies.written("old").remove(0).id;
    bench.copies.discard(&[id]);
    bench.copies.delete_discarded();
    assert_eq!([content(&old), content(&bench.start("new", "echo 1 > a"))], ["a:mine", "a:1"]);
    bench.copies.release("old");
    assert_eq!(bench.count(), 1);
}
