use super::*;
use crate::{
    Change, Reply, SCHEMA,
    fixtures::{apply, founded, node, volume},
};

/// Nodes `a` and `b`, and the volume `data` on `a`.
fn cluster() -> State {
    let mut state = founded();
    let data = Volume { node: Some("a".into()), ..volume("data", &[]) };
    apply(&mut state, [Change::RaiseSchema(SCHEMA), Change::CreateVolume(Box::new(data))]);
    apply(&mut state, ["a", "b"].map(|id| Change::PutNode(Box::new(node(id, 1, 1)))));
    state
}

/// Reports volumes with these ids, all under the name `data`. Returns whether that needed a write.
fn report(state: &mut State, node: &str, ids: &[&str]) -> bool {
    let stored = ids.iter().map(|&id| (id.into(), "data".to_owned())).collect();
    let change = state.inventory_report(&node.into(), &stored);
    !apply(state, change.map(Change::Inventory)).is_empty()
}

fn adopt(state: &mut State, id: &str, node: &str) -> Reply {
    let adopted = Volume { id: id.into(), node: Some(node.into()), ..volume("data", &[]) };
    apply(state, [Change::Inventory(InventoryChange::Adopt(Box::new(adopted)))]).remove(0)
}

fn unclaimed(state: &State) -> Vec<String> {
    state.unclaimed_volumes().map(|found| format!("{} on {}", found.id, found.node.id)).collect()
}

#[test]
fn only_data_without_a_record_is_unclaimed_and_only_news_is_written() {
    let mut state = cluster();
    assert!(!report(&mut state, "a", &["data"]));
    assert!(report(&mut state, "b", &["data", "later"]));
    assert!(!report(&mut state, "b", &["data", "later"]));
    assert_eq!(unclaimed(&state), ["data on b", "later on b"]);

    apply(&mut state, [Change::DeleteVolume { id: "data".into(), force: false }]);
    assert!(!report(&mut state, "a", &["data"]), "the node is about to delete it");
    assert_eq!(unclaimed(&state), ["later on b"]);
}

#[test]
fn a_restored_state_waits_until_each_node_has_reported_or_is_removed() {
    let mut state = cluster();
    state.await_inventories();
    assert!(report(&mut state, "a", &["data"]));
    assert_eq!(state.unreported_node().map(|node| node.id.as_str()), Some("b"));
    apply(&mut state, [Change::DeleteNode { id: "b".into() }]);
    assert!(state.inventory.is_empty());
}

#[test]
fn adopting_keeps_the_data_that_it_replaces() {
    let mut state = cluster();
    report(&mut state, "b", &["data", "later"]);
    assert!(matches!(adopt(&mut state, "later", "a"), Err(Rejection::Conflict(_))));

    adopt(&mut state, "data", "b").expect("the other copy");
    assert_eq!(unclaimed(&state), ["data on a", "later on b"]);

    adopt(&mut state, "later", "b").expect("another volume of that name");
    let volumes: Vec<_> = state.volumes().map(|volume| (volume.id.as_str(), volume.name.as_str())).collect();
    assert_eq!(volumes, [("data", "data-data"), ("later", "data")]);
    assert_eq!(state.volumes_deleted_since(0).count(), 0);
}

#[test]
fn a_namesake_that_turns_up_late_is_superseded_except_after_a_restore() {
    let (mut running, mut restored) = (cluster(), cluster());
    restored.await_inventories();
    let superseded = [&mut running, &mut restored].map(|state| {
        report(state, "b", &["other"]);
        state.unclaimed_volumes().any(|found| state.is_superseded(&found))
    });
    assert_eq!(superseded, [true, false]);
}

#[test]
fn a_volume_that_its_node_lacks_after_a_restore_is_not_set_aside() {
    let mut state = cluster();
    let nothing_on_a = |state: &State| state.absence_report(&"a".into(), &StoredVolumes::new());
    assert_eq!(nothing_on_a(&state), None, "its first container may be about to create it");
    state.await_inventories();
    let absent = nothing_on_a(&state).map(Change::Inventory);
    apply(&mut state, absent);
    report(&mut state, "a", &[]);
    report(&mut state, "b", &["data"]);
    assert!(!state.volumes().any(|volume| state.is_present(volume)));

    adopt(&mut state, "data", "b").expect("it was moved there");
    assert!(state.inventory.is_empty());
}
