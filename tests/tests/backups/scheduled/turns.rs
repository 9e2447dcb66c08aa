//! Operations that meet on a volume, or are interrupted.

use std::fs;

use warren_tests::{Cli as _, Disk, World, until};

use super::{Project, error, hang};

/// Each service has a snapshot of its own, and notes what it finds when it starts.
const TWO_SERVICES: &str = r"
x-service: &service {image: $IMAGE, init: true, command: sh -c 'cat /data/note >>/seen/log; exec sleep 6000'}
services:
  db: {<<: *service, volumes: [one:/data, seen:/seen]}
  web: {<<: *service, volumes: [two:/data, seen:/seen]}
volumes: {one: , two: , seen: {labels: {warren.io/backup: 'false'}}}
";

/// Returns a project whose notes say `first` in its backup, and `second` now.
fn backed_up(world: &World) -> Project<'_> {
    let project = Project::new(world, TWO_SERVICES);
    let _ = project.compose("up --wait").succeeded();
    let _ = project.enable_backups(&project.directory_repository()).succeeded();
    write_notes(world, "first");
    let _ = project.backup("run --wait").succeeded();
    write_notes(world, "second");
    project
}

fn write_notes(world: &World, note: &str) {
    for volume in ["shop/one", "shop/two"] {
        fs::write(world.volume_directory(volume).join("note"), note).expect("writable");
    }
}

fn notes(world: &World, stack: &str) -> [String; 2] {
    let read = |name| fs::read_to_string(world.volume_directory(&format!("{stack}/{name}")).join("note"));
    ["one", "two"].map(|name| read(name).expect("readable"))
}

#[test]
fn a_backup_waits_for_a_restore_which_goes_before_a_backup_that_hangs() {
    let world = World::with_warren("backup-turns");
    let project = backed_up(&world);
    let _ = project.backup("restore --stack shop --force").succeeded();
    let restic = hang(&world, "restore");
    let _ = project.backup("run").succeeded();
    let refusal = project.warren_line("volume backup shop/one one.tar").failed(1);
    assert!(refusal.contains("is being restored"), "{refusal}");
    drop(restic);
    assert_eq!(project.last_backup()["state"], "BACKUP_STATE_SUCCEEDED");
    let _ = project.backup("restore --stack copy --from shop --wait").succeeded();
    assert_eq!([notes(&world, "shop"), notes(&world, "copy")], [["first"; 2]; 2]);

    write_notes(&world, "third");
    let _ = project.backup("run --stack shop").succeeded();
    let _backup = hang(&world, "backup");
    let restore = project.backup("restore --stack shop --force --wait");
    assert!(restore.code == 0 && restore.stderr.contains("backup was cut short"), "{restore:?}");
    assert_eq!(notes(&world, "shop"), ["first"; 2]);
    assert!(project.last_backup().to_string().contains("a restore of its stack went first"));
}

/// Lets a restore fail for one of two volumes, for as long as the result exists: a mount point cannot be exchanged.
fn half_restore(project: &Project<'_>) -> Disk {
    let obstacle = Disk::new(&project.world.volume_directory("shop/two"), 1);
    let failure = error(project.backup("restore --stack shop --force --wait"), 1);
    assert!(failure.contains("its services wait"), "{failure}");
    obstacle
}

/// Waits until both services have started again, and returns the notes that they have found.
fn seen_notes(world: &World) -> String {
    let log = world.volume_directory("shop/seen").join("log");
    until("both have started", || fs::read_to_string(&log).ok().filter(|seen| seen.len() >= "firstfirst".len()))
}

#[test]
fn the_next_leader_finishes_a_restore_before_any_service_starts() {
    let mut world = World::with_warren("backup-resumed");
    let project = backed_up(&world);
    let obstacle = half_restore(&project);
    assert!(project.warren_line("problems --format json").stdout.contains("restore_unfinished"));
    assert!(error(project.backup("run --wait"), 1).contains("has not finished"));
    assert!(world.tasks().is_empty());

    world.manager.take().expect("it runs").kill();
    drop(obstacle);
    world.start_manager();
    assert_eq!(seen_notes(&world), "firstfirst");
    assert!(!world.warren_line("problems --format json").succeeded().contains("restore_"));
}

#[test]
fn backups_and_restores_can_be_cancelled() {
    let world = World::with_warren("backup-cancel");
    let project = backed_up(&world);
    let _ = project.backup("run").succeeded();
    let _backup = hang(&world, "backup");
    assert!(error(project.backup("cancel --stack shop"), 1).contains("for other stacks too"));
    assert!(project.backup("cancel").succeeded().contains("it was cancelled"));

    let _ = project.backup("restore --stack shop --force").succeeded();
    let _restore = hang(&world, "restore");
    assert_eq!(project.backup("cancel").succeeded(), "no backup is running\n");
    assert!(project.backup("cancel --restore").succeeded().contains("no volume was changed"));
    assert_eq!(notes(&world, "shop"), ["second"; 2]);

    let _obstacle = half_restore(&project);
    assert!(error(project.backup("cancel --restore"), 1).contains("use --force"));
    assert!(project.backup("cancel --restore --force").succeeded().contains("shop/two was given up"));
    until("both services run", || (world.tasks().len() == 2).then_some(()));
}
