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
            target: "/code".to_owned(),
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

#[test]
fn a_new_container_gets_no_files_of_the_old_ones_process() {
    for project in ["echo 1 > version", "echo 2 > version"] {
        let bench = SlotBench::new();
        sh(&bench.start("old", "echo 1 > version"), "echo 1 | tee server.pid upload; mkfifo pipe");
        let new = bench.start("new", project);
        bench.copies.release("old");
        assert_eq!(sh(&new, "ls"), "upload version");
    }
}

#[test]
fn a_database_is_reported_and_goes_with_its_journal() {
    let bench = SlotBench::new();
    let old = bench.start("old", "echo 1 > app.db");
    for (file, has_database) in [("upload", false), ("app.db-wal", true)] {
        sh(&old, &format!("echo {file} > {file}"));
        assert_eq!(bench.copies.written("old")[0].has_database, has_database);
    }
    bench.copies.release("old");
    assert_eq!(sh(&bench.start("new", "echo 2 > app.db"), "ls"), "app.db upload");
    assert_eq!(bench.displaced(), "app.db-wal");
}

#[test]
fn a_write_into_a_file_that_the_other_container_has_dropped_is_kept() {
    for ended in ["old", "new"] {
        let bench = SlotBench::new();
        let old = bench.start("old", "true");
        sh(&old, "echo 0 | tee deleted replaced");
        let new = bench.start("new", "mkdir code");
        sh(&old, "rm deleted replaced; echo earlier > replaced; touch -d @1 replaced");
        sh(&new, "echo again > deleted; echo later > replaced");
        bench.copies.release(ended);
        assert_eq!(content(if ended == "old" { &new } else { &old }), "replaced:later");
        assert_eq!(bench.displaced(), "again earlier");
    }
}

#[test]
fn a_deletion_holds_across_three_versions() {
    let bench = SlotBench::new();
    sh(&bench.start("a", "echo 1 > version"), "echo mine > upload");
    sh(&bench.start("b", "echo 2 > version"), "rm upload");
    let last = bench.start("c", "echo 3 > version");
    bench.copies.release("b");
    bench.copies.release("a");
    assert_eq!(content(&last), "version:3");
}

#[test]
fn a_volume_gets_the_last_files_of_a_container_that_overlaps_it() {
    let bench = SlotBench::new();
    let old = bench.start("old", "true");
    sh(&old, "echo 1 > early");
    let volume = bench.directory.path().join("volume");
    bench.copies.fill_volume(&bench.copies.written("old")[0].id, &volume).expect("filled");
    sh(&volume, "rm early");
    sh(&old, "echo 2 > late");
    bench.copies.release("old");
    assert_eq!(content(&volume), "late:2");
}

#[test]
fn a_volume_gets_the_files_that_were_written_while_it_was_rolled_back() {
    let bench = SlotBench::new();
    let volume = bench.directory.path().join("volume");
    for container in ["one", "two"] {
        sh(&bench.start(container, "true"), &format!("echo 1 > {container}"));
        let id = bench.copies.written(container).remove(0).id;
        bench.copies.release(container);
        bench.copies.fill_volume(&id, &volume).expect("filled");
    }
    assert_eq!(sh(&volume, "ls"), "one two");
}

#[test]
fn a_restore_keeps_what_was_written_since_unless_it_is_forced() {
    let key = CopyKey { service: "web".to_owned(), slot: 1, source: ".".to_owned() };
    let hour_ago = std::time::SystemTime::now() - std::time::Duration::from_secs(3600);
    for (keeps_since, kept, expected) in
        [(Some(hour_ago), " new:later", "a.db-wal:later a.db:later stale:later"), (None, "", "")]
    {
        let (lost, bench) = (SlotBench::new(), SlotBench::new());
        sh(&lost.start("c", "echo 1 > code"), "echo old > a.db");
        sh(&bench.start("c", "echo 2 > code"), "echo later | tee a.db a.db-wal new stale; touch -d 2020-01-01 stale");
        bench.copies.release("c");

        let saved = lost.copies.written_directory(&key).expect("written");
        let restored = restore::RestoredCopy::extract(&saved, bench.directory.path().join("new"), key.clone());
        let id = format!("{COPY_ID_PREFIX}1");
        let displaced = bench.copies.install(&id, restored.expect("a copy"), keeps_since).expect("installed");
        assert_eq!(content(&bench.start("d", "echo 2 > code")), format!("a.db:old code:2{kept}"));
        assert_eq!(displaced.map(|at| sh(&at, "cd *; grep -r '' | LC_ALL=C sort")).unwrap_or_default(), expected);
        assert_eq!(bench.count(), 1);
    }
}

#[test]
fn a_link_in_a_snapshot_is_not_taken_for_project_files() {
    let key = CopyKey { service: "web".to_owned(), slot: 1, source: ".".to_owned() };
    let bench = SlotBench::new();
    sh(&bench.start("c", "true"), "touch written; cd ..; mv content other; ln -s other content");
    let saved = bench.copies.written_directory(&key).expect("written");
    assert!(restore::RestoredCopy::extract(&saved, bench.directory.path().join("new"), key).is_err());
}
