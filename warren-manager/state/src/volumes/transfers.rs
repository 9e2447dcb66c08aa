//! The steps of restoring and moving a volume. After each of them, the volume's node has all of its data, or the
//! volume has an [`UnfinishedRestore`].

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::Volume;
use crate::{
    MountStage, Record as _, Rejection, State, UnfinishedRestore,
    events::EventDraft,
    ids::{NodeId, VolumeId},
};

/// What a leader must know to clean up after the transfers of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferState {
    /// Id of the restore or move that keeps containers from the volume.
    pub lock: Option<String>,
    /// Nodes that may have a copy to discard. Never the volume's own node.
    pub leftovers: BTreeSet<NodeId>,
}

/// A step of a transfer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransferStep {
    /// Begins the restore or move with this id, unless a container mounts the volume.
    Lock(String),
    /// Like `Lock`, but the containers that mount the volume go on.
    Hold(String),
    /// Ends a hold that has changed nothing.
    Release,
    /// Announces that this node is about to get a copy, which is a leftover unless the move completes.
    Copy(NodeId),
    /// Binds the volume to this node, and keeps containers from it until a restore completes.
    Decide(NodeId, UnfinishedRestore),
    /// Gives up a decided restore, whatever attempt to finish it is under way. That one can take no further step.
    Abandon,
    /// Completes a move to this node.
    Moved(NodeId),
    /// Completes a restore on this node.
    Restored(NodeId),
    /// Ends a restore or move that has failed for this reason.
    Abort(String),
    /// Records that this node has no copy any more.
    Discarded(NodeId),
    /// Only records an event.
    BackedUp,
}

impl TransferState {
    /// Whether no transfer is under way, and none has left anything behind.
    pub fn is_idle(&self) -> bool {
        self.lock.is_none() && self.leftovers.is_empty()
    }
}

impl State {
    /// Applies a step, if the volume still has this version.
    pub(crate) fn transfer_volume(
        &mut self,
        id: &VolumeId,
        version: u64,
        step: &TransferStep,
    ) -> Result<Option<EventDraft>, Rejection> {
        let known = self.volumes.find(id)?.clone();
        if known.version != version && !matches!(step, TransferStep::BackedUp | TransferStep::Abandon) {
            return Err(Rejection::Conflict(known.label()));
        }
        let event = |kind, message: &str| EventDraft::new(kind, id, &known.name, message).in_stack(&known.stack);
        let hostname = |node: &NodeId| self.nodes.find(node).map(|node| node.description.hostname.clone());
        let mut volume = Volume::clone(&known);
        let TransferState { lock, leftovers } = &mut volume.transfers;
        let draft = match step {
            TransferStep::BackedUp => return Ok(Some(event("volume.backed_up", ""))),
            TransferStep::Lock(_) if self.is_held(&known) => {
                return Err(Rejection::InUse { what: known.label(), users: self.users_of_volume(&known) });
            }
            TransferStep::Release => {
                *lock = None;
                None
            }
            TransferStep::Lock(transfer) | TransferStep::Hold(transfer) => {
                *lock = Some(transfer.clone());
                None
            }
            TransferStep::Copy(node) => {
                leftovers.insert(node.clone());
                None
            }
            TransferStep::Decide(node, restore) => {
                self.nodes.find(node)?;
                volume.node = Some(node.clone());
                leftovers.remove(node);
                self.catalogue.unfinished.insert(id.clone(), restore.clone());
                None
            }
            TransferStep::Abandon => {
                self.catalogue.unfinished.remove(id).ok_or_else(|| Rejection::Conflict(known.label()))?;
                Some(event("volume.transfer_failed", "its restore was given up"))
            }
            TransferStep::Moved(node) => {
                self.catalogue.unfinished.remove(id);
                *lock = None;
                leftovers.extend(volume.node.replace(node.clone()));
                leftovers.remove(node);
                Some(event("volume.moved", &format!("to node {}", hostname(node)?)))
            }
            TransferStep::Restored(node) => {
                self.catalogue.unfinished.remove(id);
                (*lock, volume.node) = (None, Some(node.clone()));
                leftovers.remove(node);
                Some(event("volume.restored", &format!("on node {}", hostname(node)?)))
            }
            TransferStep::Abort(why) => {
                *lock = None;
                Some(event("volume.transfer_failed", why))
            }
            TransferStep::Discarded(node) => {
                leftovers.remove(node);
                None
            }
        };
        let has_data = |node: &NodeId| self.unclaimed_volumes().any(|found| (found.id, &found.node.id) == (id, node));
        if matches!(step, TransferStep::Restored(_)) || matches!(step, TransferStep::Moved(node) if has_data(node)) {
            self.inventory.mark_present(id);
        }
        match step {
            TransferStep::Decide(..) | TransferStep::Restored(_) => self.date_replaced_copies(Some(&known), &volume),
            TransferStep::Moved(_) => self.undate_own_copy(&volume),
            // Its former node may have the only data.
            TransferStep::Abandon => drop(self.inventory.replaced.remove(id)),
            _ => {}
        }
        self.volumes.put(volume, self.revision);
        self.shared_revision = self.revision;
        self.prune_inventory();
        Ok(draft)
    }

    /// Forgets all transfers, for a state that may be out of date: what it takes for a leftover may be the only copy by
    /// now, and a replaced copy, or a volume with an unfinished restore, may have newer data.
    pub fn forget_transfers(&mut self) {
        self.catalogue.unfinished.clear();
        self.catalogue.mount_restores.retain(|restore| restore.stage == MountStage::Done);
        self.inventory.replaced.clear();
        let busy: Vec<_> = self.volumes().filter(|volume| !volume.transfers.is_idle()).cloned().collect();
        for volume in busy {
            self.volumes.put(Volume { transfers: TransferState::default(), ..Volume::clone(&volume) }, self.revision);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, sync::Arc};

    use warren_proto::v1;
    use warren_spec::Stack;

    use super::*;
    use crate::{
        Change, InventoryChange, Reply, SCHEMA,
        clock::Timestamp,
        fixtures::{apply, container, founded, node, put, service},
    };

    /// Nodes `a` and `b`, a volume on `a`, and a container `c` that needs it.
    fn cluster() -> State {
        let volume = Volume {
            id: "v".into(),
            version: 0,
            stack: Stack::DEFAULT,
            name: "data".to_owned(),
            options: BTreeMap::new(),
            labels: BTreeMap::new(),
            created_at: Timestamp(1),
            node: Some("a".into()),
            exclusive: false,
            transfers: TransferState::default(),
            attached: None,
        };
        let (mut state, mut db) = (founded(), service("s", "db", 1));
        let mount = v1::Mount { r#type: v1::MountType::Volume.into(), source: "data".to_owned(), ..Default::default() };
        Arc::make_mut(&mut db.spec.container).mounts = vec![mount];
        let pending = Change::CreateContainer(Box::new(container("c", &db, 1, 1)));
        apply(&mut state, ["a", "b"].map(|id| Change::PutNode(Box::new(node(id, 1, 1)))));
        apply(&mut state, [Change::CreateVolume(Box::new(volume)), put(db), pending]);
        state
    }

    fn volume(state: &State) -> &Volume {
        state.volumes().next().expect("a volume")
    }

    fn take(state: &mut State, step: TransferStep) -> Reply {
        let version = volume(state).version;
        apply(state, [Change::TransferVolume { id: "v".into(), version, step }]).remove(0)
    }

    fn lock() -> TransferStep {
        TransferStep::Lock("t".to_owned())
    }

    fn decision() -> TransferStep {
        let [restore_id, backup_id, source] = ["r", "b", "data"].map(str::to_owned);
        TransferStep::Decide("b".into(), UnfinishedRestore { restore_id, backup_id, source })
    }

    #[test]
    fn a_lock_and_a_container_exclude_each_other() {
        let mut state = cluster();
        let assign = |state: &mut State| {
            apply(state, [Change::Assign { id: "c".into(), node: "a".into(), at: Timestamp(2) }]);
            state.is_held(volume(state))
        };
        let version = take(&mut state, lock()).expect("locked");
        assert!(!assign(&mut state));
        take(&mut state, TransferStep::Abort(String::new())).expect("unlocked");
        assert!(assign(&mut state));
        assert!(matches!(take(&mut state, lock()), Err(Rejection::InUse { .. })));
        let late = Change::TransferVolume { id: "v".into(), version, step: TransferStep::Moved("b".into()) };
        assert!(matches!(apply(&mut state, [late])[..], [Err(Rejection::Conflict(_))]));
    }

    #[test]
    fn only_the_end_of_a_decided_restore_admits_containers() {
        let mut state = cluster();
        for step in [lock(), decision(), TransferStep::Abort(String::new()), TransferStep::Restored("b".into())] {
            assert!(!state.is_held(volume(&state)), "before {step:?}");
            take(&mut state, step).expect("applied");
            state = State::from_bytes(&state.to_bytes().expect("bytes")).expect("a state");
            apply(&mut state, [Change::Assign { id: "c".into(), node: "b".into(), at: Timestamp(2) }]);
        }
        assert!(state.is_held(volume(&state)));
    }

    #[test]
    fn a_copy_counts_as_replaced_only_while_that_is_certain() {
        let mut state = cluster();
        apply(&mut state, [Change::RaiseSchema(SCHEMA)]);
        take(&mut state, decision()).expect("applied");
        apply(
            &mut state,
            [Change::Inventory(InventoryChange::Report("a".into(), [("v".into(), String::new())].into()))],
        );
        let mut restored = state.clone();
        restored.forget_transfers();
        let mut abandoned = state.clone();
        take(&mut abandoned, TransferStep::Abandon).expect("applied");

        let is_dated = |state: &State| state.unclaimed_volumes().any(|found| state.replaced_at(&found).is_some());
        assert_eq!([&state, &restored, &abandoned].map(is_dated), [true, false, false]);
    }

    #[test]
    fn the_copy_on_a_volumes_node_is_never_a_leftover() {
        let mut state = cluster();
        for (target, end, (own, leftover)) in [
            ("b", TransferStep::Abort(String::new()), ("a", "b")),
            ("b", TransferStep::Moved("b".into()), ("b", "a")),
            ("a", TransferStep::Moved("a".into()), ("a", "b")),
        ] {
            for step in [lock(), TransferStep::Copy(target.into()), end] {
                take(&mut state, step).expect("applied");
                state = State::from_bytes(&state.to_bytes().expect("bytes")).expect("a state");
            }
            assert_eq!(volume(&state).node, Some(own.into()));
            assert_eq!(volume(&state).transfers, TransferState { lock: None, leftovers: [leftover.into()].into() });
        }
        state.forget_transfers();
        assert!(volume(&state).transfers.is_idle());
    }
}
