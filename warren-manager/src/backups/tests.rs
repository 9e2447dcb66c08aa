mod mounts;

use std::collections::BTreeSet;

use warren_proto::v1::BackupMode;

use super::*;
use crate::{
    clock::Timestamp,
    data::backup::revive,
    lookup::Scope,
    state::{
        ImageChange, ImageContent, Service, TransferStep, Volume,
        fixtures::{apply, enable_backups, founded, nightly_backup, node, put, service, volume},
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
fn what_the_former_cluster_stores_later_is_neither_deleted_nor_preferred() {
    let mut production = cluster(&["a"]);
    apply(&mut production, [nightly_backup(0, &["a"])]);
    let mut with_backups = production.clone();
    revive(&mut with_backups, "rehearsal", Timestamp(1000));
    let mut from_before = founded();
    revive(&mut from_before, "rehearsal", Timestamp(1000));
    let mut later = BackupSetup::clone(setup(&production).expect("backups are on"));
    later.since = Timestamp(2000);
    apply(&mut from_before, [Change::Backup(BackupChange::Enable(Box::new(later)))]);

    apply(&mut production, (1..3).map(|day| nightly_backup(day, &["a"])));
    let of_production = |backup: &v1::Backup| v1::Backup { cluster_id: production.lineage(), ..backup.clone() };
    let found = Vec::from_iter(production.own_backups().take(2).map(of_production));
    for (mut rehearsal, preferred) in [(with_backups, "a0"), (from_before, "a2")] {
        apply(&mut rehearsal, [Change::Backup(BackupChange::Import(found.clone()))]);
        assert_eq!(retention::expired(&rehearsal, &v1::BackupSettings::default()), BTreeSet::new());
        assert_eq!(restored(&rehearsal, &v1::RestoreBackupRequest::default(), "").expect("a choice"), [preferred]);
        let choice = choose(&rehearsal, &v1::RestoreBackupRequest::default(), "").expect("a choice");
        assert_eq!(choice.warnings.concat().contains("use --backup 2"), preferred == "a0");
    }
}

#[test]
fn the_source_of_a_copy_is_never_taken_for_its_target() {
    let mut state = cluster(&[]);
    apply(&mut state, [nightly_backup(0, &["shop/db"])]);
    for (volume, is_allowed) in [("db", true), ("staging/db", true), ("shop/db", false)] {
        let volumes = vec![volume.to_owned()];
        let request = v1::RestoreBackupRequest { from_stack: "shop".to_owned(), volumes, ..Default::default() };
        assert_eq!(restored(&state, &request, "").is_ok(), is_allowed, "{volume}");
    }
}

fn mounting(name: &str, volumes: &[&str], read_only: bool) -> Service {
    let mount = |source: &&str| v1::Mount {
        r#type: v1::MountType::Volume.into(),
        source: (*source).to_owned(),
        read_only,
        ..Default::default()
    };
    let mut service = service(name, name, 1);
    Arc::make_mut(&mut service.spec.container).mounts = volumes.iter().map(mount).collect();
    service
}

#[test]
fn volumes_that_are_mounted_together_share_a_snapshot_and_readers_go_on() {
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
        let choice = choose(&state, &request, lost).expect("a choice");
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

fn choose(state: &State, request: &v1::RestoreBackupRequest, lost: &str) -> Result<selection::RestoreChoice, Error> {
    let mut state = state.clone();
    if let Some(volume) = state.volume_named(&Default::default(), lost).cloned() {
        let placed = Change::transfer(&volume, TransferStep::Restored("lost".into()));
        apply(&mut state, [Change::PutNode(Box::new(node("lost", 1, 1))), placed]);
    }
    selection::choose(&state, request, &BTreeSet::new())
}

/// Returns the volumes of a restore with their backups, while one is lost.
fn restored(state: &State, request: &v1::RestoreBackupRequest, lost: &str) -> Result<Vec<String>, String> {
    let choice = choose(state, request, lost).map_err(|error| error.to_string())?;
    let shown = |volume: selection::ChosenVolume| {
        volume.name + volume.source.as_ref().map_or(" empty", |source| &source.backup.id)
    };
    Ok(choice.volumes.into_iter().map(shown).collect())
}

#[test]
fn force_does_not_turn_a_recovery_into_a_restore_of_healthy_volumes() {
    let mut state = cluster(&["a", "later", "never"]);
    apply(&mut state, [nightly_backup(0, &["a"]), nightly_backup(1, &["a", "later", "shop/db"])]);
    let bare = v1::RestoreBackupRequest { force: true, ..Default::default() };
    let of_stack = v1::RestoreBackupRequest { stack: "default".to_owned(), ..bare.clone() };
    let too_early = v1::RestoreBackupRequest { at: state.catalogue().backups[0].ended_at, ..of_stack.clone() };

    assert_eq!(restored(&state, &too_early, "later"), Ok(vec![]));
    assert_eq!(restored(&state, &bare, "never"), Ok(vec![]));
    assert!(restored(&state, &bare, "").is_err_and(|error| error.contains("--stack")));
    assert_eq!(restored(&state, &of_stack, "never").expect("a choice"), ["a1", "later1"]);
}

#[test]
fn a_lost_volume_that_has_opted_out_starts_empty_only_without_a_backup() {
    let mut state = cluster(&[]);
    let labels = BTreeMap::from([("warren.io/backup".to_owned(), "false".to_owned())]);
    let excluded = |name| Change::CreateVolume(Box::new(Volume { labels: labels.clone(), ..volume(name, &[]) }));
    apply(
        &mut state,
        [excluded("archive"), excluded("cache"), nightly_backup(0, &["archive"]), nightly_backup(1, &[])],
    );

    let request = v1::RestoreBackupRequest::default();
    assert_eq!(restored(&state, &request, "cache").expect("a choice"), ["cache empty"]);
    assert_eq!(restored(&state, &request, "archive").expect("a choice"), ["archive0"]);
}

/// Restores the volumes `a` and `b` from the nodes `one` and `two`, and returns their nodes.
fn placed(changes: impl IntoIterator<Item = Change>) -> Vec<String> {
    let mut state = cluster(&["a", "b"]);
    for (name, architecture) in [("one", "aarch64"), ("two", "x86_64")] {
        let mut node = node(name, 1, 1);
        node.description.architecture = architecture.to_owned();
        apply(&mut state, [Change::PutNode(Box::new(node))]);
    }
    assert!(apply(&mut state, changes).iter().all(Result::is_ok));
    let restored = [("a".into(), "one".to_owned()), ("b".into(), "two".to_owned())].into();
    let placer = placement::VolumePlacer { state: &state, restored, nodes: state.nodes().collect(), wanted: None };
    placer.place().expect("nodes").values().map(|node| node.id.to_string()).collect()
}

#[test]
fn a_volume_is_restored_where_its_image_runs() {
    let digest = format!("sha256:{}", "0".repeat(64));
    let content = ImageContent { architectures: vec!["amd64".to_owned()], ..Default::default() };
    let push = ImageChange::Put { name: "demo".to_owned(), digest: digest.parse().expect("a digest"), content };
    let mut db = mounting("db", &["a"], false);
    assert_eq!(placed([put(db.clone())]), ["one", "two"]);

    let container = Arc::make_mut(&mut db.spec.container);
    container.image_digest = digest;
    container.image_pushed = true;
    assert_eq!(placed([Change::Image(push), put(db)]), ["two", "two"]);
}

#[test]
fn volumes_of_services_that_share_a_network_namespace_are_restored_on_one_node() {
    let mut guest = mounting("guest", &["b"], false);
    Arc::make_mut(&mut guest.spec.container).network_of = "vpn".to_owned();
    guest.spec.depends_on = vec![v1::Dependency { name: "vpn".to_owned(), ..Default::default() }];
    assert_eq!(placed([mounting("vpn", &["a"], false), guest].map(put)), ["two", "two"]);
}

#[test]
fn project_files_are_named_after_the_removal_of_their_node() {
    let mut state = cluster(&[]);
    let mut web = mounting("web", &["./uploads"], false);
    Arc::make_mut(&mut web.spec.container).mounts[0].set_type(v1::MountType::Files);
    let data = Volume { node: Some("one".into()), ..volume("data", &[]) };
    for change in [Change::PutNode(Box::new(node("one", 1, 1))), Change::CreateVolume(Box::new(data)), put(web)] {
        state.preview(&change).expect("valid");
    }
    assert!(listing::list(&state, &Scope::Everything).uncovered.is_empty());

    apply(&mut state, [Change::DeleteNode { id: "one".into() }]);
    assert!(listing::list(&state, &Scope::Everything).uncovered.concat().contains("./uploads"));
}
