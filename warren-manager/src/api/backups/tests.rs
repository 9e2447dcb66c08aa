use warren_proto::v1::BackupMode;

use super::*;
use crate::{
    clock::Timestamp,
    data::backup::revive,
    state::{
        Service, Volume,
        tests::{apply, enable_backups, founded, nightly_backup, put, service, volume},
    },
};

fn cluster(volumes: &[&str]) -> State {
    let mut state = founded();
    apply(&mut state, [enable_backups()]);
    apply(&mut state, volumes.iter().map(|name| Change::CreateVolume(Box::new(volume(name, &[])))));
    state
}

/// Returns the days whose backups are left, if those of 100 days have these volumes.
fn kept(mut state: State, volumes: impl Fn(u64) -> Vec<&'static str>) -> Vec<u64> {
    let retention = Some(v1::BackupRetention { last: 1, hourly: 0, daily: 2, weekly: 2, monthly: 3 });
    for day in 0..100 {
        apply(&mut state, [nightly_backup(day, &volumes(day))]);
        let expired = retention::expired(&state, &v1::BackupSettings { retention, ..Default::default() });
        apply(&mut state, [Change::Backup(BackupChange::Forget(expired))]);
    }
    state.own_backups().map(|backup| backup.id.parse().expect("a day")).collect()
}

#[test]
fn retention_never_takes_the_last_good_backup_of_a_volume() {
    // 10 and 9 April, Sunday 5 April, 31 March and 28 February 1970.
    assert_eq!(kept(cluster(&["a"]), |_| vec!["a"]), [99, 98, 94, 89, 58]);
    let failing = |day| vec![if day < 2 { "a" } else { "!a" }];
    assert_eq!(kept(cluster(&["a"]), failing), [99, 98, 94, 89, 58, 1, 0]);

    let deleted = |day| {
        [("early", 10), ("late", 70)].into_iter().filter(|(_, last)| day <= *last).map(|(name, _)| name).collect()
    };
    assert_eq!(kept(cluster(&[]), deleted), [99, 98, 94, 89, 70, 69, 66, 58]);
}

#[test]
fn a_restored_cluster_deletes_no_backup_of_the_one_before() {
    let mut state = cluster(&["a"]);
    apply(&mut state, (0..3).map(|day| nightly_backup(day, &["a"])));
    let retention = Some(v1::BackupRetention { last: 1, ..Default::default() });
    let settings = v1::BackupSettings { retention, ..Default::default() };
    assert_eq!(retention::expired(&state, &settings).len(), 2);

    revive(&mut state, "rehearsal", Timestamp(1));
    assert_eq!((retention::expired(&state, &settings).len(), state.own_backups().count()), (0, 3));
}

#[test]
fn volumes_that_are_mounted_together_share_a_snapshot_and_readers_go_on() {
    let mounting = |name: &str, volumes: &[&str], read_only| -> Service {
        let mount = |source: &&str| v1::Mount {
            r#type: v1::MountType::Volume.into(),
            source: (*source).to_owned(),
            read_only,
            ..Default::default()
        };
        let mut service = service(name, name, 1);
        Arc::make_mut(&mut service.spec.container).mounts = volumes.iter().map(mount).collect();
        service
    };
    let mut state = cluster(&["a", "b", "c", "d"]);
    apply(
        &mut state,
        [mounting("db", &["a", "d"], false), mounting("app", &["c", "d"], false), mounting("proxy", &["c"], true)]
            .map(put),
    );

    let tasks = Vec::from_iter(groups::of(&state, state.volumes()).iter().map(|group| group.task("", Vec::new())));
    assert_eq!(Vec::from_iter(tasks.iter().map(|task| String::from_iter(task.volumes.keys().cloned()))), ["acd", "b"]);
    let modes = ["app", "db", "proxy"].map(|name| tasks[0].services[name].mode());
    assert_eq!(modes, [BackupMode::Pause, BackupMode::Pause, BackupMode::Live]);
}

#[test]
fn a_restore_takes_each_volumes_last_good_backup_and_by_default_only_lost_ones() {
    let mut state = cluster(&["a", "b"]);
    apply(&mut state, [nightly_backup(0, &["a", "b"]), nightly_backup(1, &["a", "!b"])]);
    let chosen = |request: v1::RestoreBackupRequest, lost: &str| {
        let choice = selection::choose(&state, &request, |volume: &Volume| volume.name == lost).expect("a choice");
        let volumes =
            choice.volumes.into_iter().map(|volume| volume.name + &volume.source.expect("a backup").backup.id);
        Vec::from_iter(volumes.chain(choice.warnings))
    };
    let forced = v1::RestoreBackupRequest { force: true, ..Default::default() };
    assert_eq!(chosen(v1::RestoreBackupRequest::default(), "b"), ["b0"]);
    assert_eq!(chosen(forced.clone(), "b")[0], "b0");
    assert_eq!(chosen(forced.clone(), ""), ["a1", "b0", "the volumes of stack default are from different backups"]);
    assert_eq!(
        chosen(v1::RestoreBackupRequest { at: state.catalogue().backups[0].ended_at, ..forced }, ""),
        ["a0", "b0"]
    );
}

#[test]
fn a_list_has_nothing_of_other_stacks() {
    let mut state = cluster(&[]);
    apply(&mut state, [nightly_backup(0, &["shop/db", "!rival/db"])]);
    let list = listing::list(&state, &Scope::One("shop".parse().expect("a stack")));
    assert_eq!((list.backups[0].state(), list.backups[0].volumes.len()), (BackupState::Succeeded, 1));
    assert!(!format!("{list:?}").contains("rival"));
}
