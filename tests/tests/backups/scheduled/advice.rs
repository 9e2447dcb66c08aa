//! What Warren says about backups is true, and following it loses nothing.

use std::fs;

use warren_tests::{Cli as _, Site, World, until};

use super::{COMPOSE, Project};

#[test]
fn a_backup_before_a_restore_keeps_the_one_to_restore() {
    let world = World::with_warren("backup-before");
    let project = Project::new(&world, COMPOSE);
    let _ = project.enable_backups(&project.directory_repository()).succeeded();
    let _ = project.backup("run --wait").succeeded();
    let wanted = project.last_backup()["id"].as_str().expect("an id").to_owned();
    for (rules, options, is_kept) in [
        ("--keep-last 0 --keep-daily 30 --keep-weekly 0 --keep-monthly 0", "--wait", true),
        ("--keep-daily 0 --keep-monthly 2", "--wait", true),
        ("--keep-last 1 --keep-monthly 0", "--keep-all --wait", true),
        ("--keep-last 1", "--wait", false),
    ] {
        let _ = project.backup(&format!("enable {rules}")).succeeded();
        let _ = project.backup(&format!("run {options}")).succeeded();
        assert_eq!(project.warren_line("backup ls").succeeded().contains(&wanted), is_kept, "{rules}");
    }
}

#[test]
fn a_restore_names_what_it_does_not_bring_back() {
    const COMPOSE: &str = r#"
services:
  db:
    image: $IMAGE
    init: true
    command: sleep 6000
    volumes: [data:/data]
    x-warren: {backup: {command: [touch, /data/dump]}}
  migrate: {image: $IMAGE, command: echo 1, depends_on: [db]}
  web:
    image: $IMAGE
    init: true
    command: sh -c 'date >/uploads/new; sleep 6000'
    volumes: ['$MEDIA:/uploads']
    depends_on: {migrate: {condition: service_completed_successfully}}
volumes: {data: }
"#;
    let world = World::with_warren("backup-caveats");
    let project = Project::new(&world, COMPOSE);
    project.write(".env", format!("MEDIA={}", world.path("media").display()));
    let _ = project.shell("compose up --wait; compose stop db").succeeded();
    let _ = project.enable_backups(&project.directory_repository()).succeeded();
    assert!(project.backup("run --wait").stderr.contains("shop/db did not run"));
    assert!(!project.backup("restore --stack shop --dry-run").stderr.contains("job start"));

    let up = Project::new(&world, &COMPOSE.replace("echo 1", "echo 2")).compose("up --wait");
    assert!(
        up.code == 0 && up.stderr.contains("--host-paths") && project.backup("enable").stderr.contains("--host-paths"),
        "{up:?}"
    );
    let restore = project.backup("restore --stack shop --force --wait");
    for warning in ["shop/db did not run", "`warren job start shop/migrate`", "/media of shop/web"] {
        assert!(restore.stderr.contains(warning), "{restore:?}");
    }
    assert!(restore.succeeded().contains("restored, but not host path"));
}

#[test]
fn a_sample_does_not_prove_that_damage_is_gone() {
    let world = World::with_warren("backup-sample");
    let project = Project::new(&world, COMPOSE);
    let _ = project.enable_backups(&project.directory_repository()).succeeded();
    let _ = project.backup("run --wait").succeeded();
    let _ = project
        .shell(r#"cd ../repository; mv snapshots away; mkdir snapshots; ! "$0" backup check; mv -T away snapshots"#)
        .succeeded();
    for (percent, is_problem) in [(1, true), (100, false)] {
        let _ = project.backup(&format!("check --percent {percent}")).succeeded();
        assert_eq!(project.warren_line("problems --format json").stdout.contains("backup_damaged"), is_problem);
    }
}

#[test]
fn the_copy_of_a_machine_that_returned_is_neither_advised_nor_overwritten() {
    const COMPOSE: &str = "{services: {db: {image: $IMAGE, init: true, command: sleep 6000, volumes: ['data:/data']}}, volumes: {data: }}";
    let mut site = Site::new("backup-twice", 1, 2).and_cluster();
    let project = Project::new(&site.world, COMPOSE);
    let _ = project.shell(r#"for n in 0 2; do "$0" node cordon node-$n; done; compose up --wait"#).succeeded();
    let _ = project.warren_line("node uncordon node-2").succeeded();
    let _ = project.enable_backups(&project.directory_repository()).succeeded();

    for lost in [1, 2] {
        let project = Project::new(&site.world, COMPOSE);
        project.in_db(&format!("echo saved {lost} >/data/note"));
        let _ = project.backup("run --wait").succeeded();
        project.in_db(&format!("echo unsaved {lost} >/data/note"));
        site.power_off(lost);
        site.wait_for_nodes(0, "DOWN", 1);

        let project = Project::new(&site.world, COMPOSE);
        let _ = project.backup("restore --wait").succeeded();
        assert_eq!(project.in_db("cat /data/note"), format!("saved {lost}\n"));
        site.power_on(lost);
        until("its copy is found", || {
            (site.world.warren_line("volume ls").stderr.lines().count() == lost).then_some(())
        });
        until("it runs nothing", || site.machines[lost].tasks().is_empty().then_some(()));
    }

    for returned in [1, 2] {
        let warnings = site.world.warren_line("volume ls").stderr;
        let dated = format!("node-{returned} has a copy of volume shop/data that was replaced");
        let advice = warnings.lines().find(|line| line.contains(&dated)).and_then(|line| line.split('`').nth(1));
        let _ = site.world.warren_line(advice.expect(&warnings).trim_start_matches("warren ")).succeeded();

        let directory = site.world.volume_directory("shop/data-old");
        let copy = site.machines[returned].path("agent/volumes/data").join(directory.file_name().expect("an id"));
        assert_eq!(fs::read_to_string(copy.join("note")).expect("kept"), format!("unsaved {returned}\n"));
        let _ = site.world.warren_line("volume rm shop/data-old").succeeded();
        until("it is deleted", || (!copy.exists()).then_some(()));
    }
    assert_eq!(Project::new(&site.world, COMPOSE).in_db("cat /data/note"), "saved 2\n");
}
