//! A replica with the host path `/srv` begins on the node `a`, and may go on without it on `b`.

use super::*;

/// Returns a cluster with a backup for each day. A node like `!a` has failed in it.
fn backed_up(days: &[&[&str]]) -> State {
    let mut state = cluster(&["db"]);
    let mut web = mounting("web", &["/srv"], false);
    Arc::make_mut(&mut web.spec.container).mounts[0].set_type(v1::MountType::Bind);
    let mut with_paths = BackupSetup::clone(setup(&state).expect("backups are on"));
    with_paths.settings.host_paths = Some(true);
    apply(
        &mut state,
        [
            put(web),
            Change::Backup(BackupChange::Enable(Box::new(with_paths))),
            Change::PutNode(Box::new(node("b", 1, 1))),
        ],
    );

    for (day, nodes) in (0..).zip(days) {
        let [mut backup, of_mounts] = [&["db"][..], nodes].map(|parts| match nightly_backup(day, parts) {
            Change::Backup(BackupChange::Record(backup)) => backup,
            _ => unreachable!(),
        });
        for copy in of_mounts.volumes {
            let mount = v1::BackupMount {
                node_id: copy.name.clone(),
                replicas: vec![v1::BackupReplica { service: "web".to_owned(), slot: 1, global: false }],
                stack: "default".to_owned(),
                source: "/srv".to_owned(),
                host_path: true,
                ..Default::default()
            };
            let read_at = backup.started_at;
            backup.mounts.push(v1::VolumeBackup {
                name: mount.name(&copy.name),
                hostname: copy.name,
                mount: Some(mount),
                read_at,
                ..copy
            });
        }
        state.put_backup(&backup);
    }
    state
}

/// Returns the volumes of a restore, the node and the backup of its mount, and what it leaves out.
fn chosen(state: &State, request: &v1::RestoreBackupRequest) -> String {
    let choice = selection::choose(state, request, &["b".into()].into()).expect("a choice");
    let mounts = choice.mounts.iter().map(|mount| format!("{}{}", mount.source.copy.hostname, mount.source.backup.id));
    Vec::from_iter(choice.volumes.into_iter().map(|volume| volume.name).chain(mounts).chain(choice.omitted)).join(" ")
}

#[test]
fn a_substitute_neither_hides_nor_outlives_the_backup_of_a_lost_mount() {
    let state = backed_up(&[&["a"], &["a"], &["!a", "b"], &["!a", "b"]]);
    let forced = v1::RestoreBackupRequest { stack: "default".to_owned(), force: true, ..Default::default() };
    assert_eq!(chosen(&state, &forced), "a1");
    assert_eq!(chosen(&state, &v1::RestoreBackupRequest { at: state.catalogue().backups[3].ended_at, ..forced }), "a1");

    let settings = v1::BackupSettings {
        retention: Some(v1::BackupRetention { last: 1, ..Default::default() }),
        ..Default::default()
    };
    assert_eq!(Vec::from_iter(retention::expired(&state, &settings)), ["0", "2"]);
}

#[test]
fn days_of_a_substitutes_work_are_undone_only_by_name() {
    let away: &[&str] = &["!a", "b"];
    let state = backed_up(&[&["a"], away, away, away, away, away]);
    let of_stack = v1::RestoreBackupRequest { stack: "default".to_owned(), ..Default::default() };
    assert!(chosen(&state, &of_stack).starts_with("mount default:/srv@a ("));
    assert!(
        chosen(&state, &v1::RestoreBackupRequest { force: true, ..of_stack.clone() })
            .starts_with("db b5 mount default:/srv@a (")
    );
    for (name, expected) in [("default:/srv@a", "a0"), ("default:/srv", "b5")] {
        assert_eq!(
            chosen(&state, &v1::RestoreBackupRequest { volumes: vec![name.to_owned()], ..of_stack.clone() }),
            expected
        );
    }
}

#[test]
fn a_restore_warns_of_a_failed_backup_and_of_the_mounts_that_it_replaces() {
    let mut state = backed_up(&[&["b"]]);
    state.put_backup(&v1::Backup { error: "damaged".to_owned(), ..v1::Backup::clone(&state.catalogue().backups[0]) });
    let forced = v1::RestoreBackupRequest { stack: "default".to_owned(), force: true, ..Default::default() };
    let choice = selection::choose(&state, &forced, &["a".into(), "b".into()].into()).expect("a choice");
    let warnings = choice.warnings.concat();
    assert_eq!(warnings.matches("backup 0 has failed: damaged").count(), 1, "{warnings}");
    assert!(warnings.contains("the files of mount default:/srv@b"), "{warnings}");
}
