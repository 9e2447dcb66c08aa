//! Machines that are lost, or lack restic.

use std::{fs, os::unix::fs::symlink};

use warren_tests::{Cli as _, Daemon, Process, Site, World, find, until};

use super::{COMPOSE, Project, error};

#[test]
fn one_command_brings_back_the_services_of_a_lost_machine() {
    let mut site = Site::new("backup-lost", 1, 1).and_cluster();
    let compose = COMPOSE.replace("two:/b, ", "two:/b, /anonymous, ");
    let project = Project::new(&site.world, &compose);
    let _ = project.shell(r#""$0" node cordon node-0; compose up --wait; "$0" node uncordon node-0"#).succeeded();
    project.in_db("echo first >/anonymous/note; touch /cache/entry");
    let _ = project.enable_backups(&project.directory_repository()).succeeded();
    let _ = project.backup("run --wait").succeeded();
    let id = project.last_backup()["id"].as_str().expect("an id").to_owned();

    site.power_off(1);
    let project = Project::new(&site.world, &compose);
    until("it names its backup", || {
        project.warren_line("why shop/db").stdout.contains(&format!("its backup {id} is")).then_some(())
    });
    assert!(project.warren_line("problems").stdout.contains(&format!("its backup {id} is")));
    assert!(error(project.backup("run --wait"), 1).contains("the node is down"));

    assert!(project.backup("restore --wait").succeeded().contains("starts without data"));
    assert_eq!(project.in_db("cat /anonymous/note; ls /cache"), "first\n");

    // What it wrote after the backup is still there.
    site.boot(1, &[Daemon::Containerd, Daemon::Agent]);
    until("its data is found", || {
        site.world.warren_line("volume ls --stack shop").stderr.contains("node-1").then_some(())
    });
    until("it runs nothing", || site.machines[1].tasks().is_empty().then_some(()));

    let project = Project::new(&site.world, &compose);
    assert!(
        error(project.backup("restore --volume shop/one --node node-1 --force"), 1)
            .contains("is mounted together with")
    );
    let _ = project.backup("restore --stack copy --from shop --volume one --node node-0 --wait").succeeded();
    let _ = project.backup("restore --stack copy --from shop --volume one --node node-1 --force --wait").succeeded();
    let volume = site.world.volume_directory("copy/one");
    let [old, new] =
        [0, 1].map(|at| site.machines[at].path("agent/volumes/data").join(volume.file_name().expect("an id")));
    until("it has moved", || (new.join("log").exists() && !old.exists()).then_some(()));
}

#[test]
fn a_recovery_fails_if_a_lost_volume_is_in_no_backup() {
    let mut site = Site::new("backup-unsaved", 1, 1).and_cluster();
    let project = Project::new(&site.world, COMPOSE);
    let _ = project.shell(r#""$0" node cordon node-0; compose up --wait"#).succeeded();
    let _ = project.enable_backups(&project.directory_repository()).succeeded();
    let _ = project.backup("run --wait").succeeded();
    let _ = site.world.warren_line("volume create uploads").succeeded();
    site.world.create("later", 1, &["--mount=uploads:/uploads", "--init"], "sleep 600");
    let _ = site.world.warren_line("node uncordon node-0").succeeded();

    site.power_off(1);
    site.wait_for_nodes(0, "DOWN", 1);
    let project = Project::new(&site.world, COMPOSE);
    let outcome = project.backup("restore --wait");
    assert!(!outcome.stdout.contains("is restored"), "{outcome:?}");
    assert!(error(outcome, 1).contains("stay lost, for lack of a backup: uploads"));
    assert_eq!(project.in_db("echo back"), "back\n");
}

#[test]
fn a_node_without_restic_has_a_condition_while_backups_are_on() {
    let mut world = World::with_containerd("backup-condition");
    world.start_manager();
    let programs = world.path("programs");
    fs::create_dir(&programs).expect("writable");
    let install = |name| symlink(find(name), programs.join(name)).expect("a link");
    install("nft");
    world.agent = Some(Process::start("agent", world.agent_command().env("PATH", &programs), world.directory.path()));
    world.wait_ready();
    let has_condition = || world.warren_line("node ls").succeeded().contains("restic_missing");

    let project = Project::new(&world, COMPOSE);
    let refusal = error(project.enable_backups(&project.directory_repository()), 1);
    assert!(refusal.contains("1 of 1 nodes") && refusal.contains("install the package restic"), "{refusal}");
    assert!(!has_condition());

    install("restic");
    let _ = project.enable_backups(&project.directory_repository()).succeeded();
    fs::remove_file(programs.join("restic")).expect("removable");
    until("it has the condition", || has_condition().then_some(()));
    let _ = project.backup("disable").succeeded();
    until("it no longer has it", || (!has_condition()).then_some(()));
}
