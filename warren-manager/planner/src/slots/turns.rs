//! Whose turn it is: begins to replace containers that serve, within the bounds of surge and availability.

use std::{collections::BTreeMap, mem, time::Duration};

use warren_manager_state::{Container, RollingBounds, clock::Timestamp, ids::NodeId};

use super::slot::{Slot, SlotProgress, Watch};
use crate::{
    Health,
    plan::{Moment, ReconcilePlan},
    scheduler,
    view::ServiceView,
};

/// How fast containers that serve are replaced.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pace {
    pub(crate) bounds: RollingBounds,
    pub(crate) watch: Watch,
    /// Pause between the turn of a slot and that of the next.
    pub(crate) delay: Duration,
}

/// The slots of a group, by what they use of its bounds. A slot that is down for any reason uses a turn, so that an
/// update does not add to an outage.
pub(super) struct Turns<'a> {
    view: &'a ServiceView<'a>,
    pace: &'a Pace,
    /// Slots in which something changes.
    busy: u32,
    /// Containers above one a slot, and those that are due after a backoff.
    surge: u32,
    /// Busy slots in which nothing serves.
    unavailable: u32,
    /// When the turns end of the slots that are up, but are still watched or in their delay.
    resting: Vec<Timestamp>,
    outdated: Vec<(&'a Slot<'a>, &'a Container)>,
    /// Containers that serve, and whose successors wait only for their end.
    succeeded: Vec<&'a Container>,
    /// Containers that no node has room for, each with the one that serves in its slot.
    stranded: Vec<(&'a Slot<'a>, &'a Container, Option<&'a Container>)>,
}

impl Pace {
    /// Returns when the turn of a slot ends, whose container `up` serves.
    pub(crate) fn turn_ends_at(&self, slot: &Slot<'_>, up: &Container, moment: Moment) -> Timestamp {
        let ends = slot.ended().map(|container| moment.past(container.status.changed_at));
        ends.fold(self.watch.stable_at(up, moment), Timestamp::max).after(self.delay)
    }
}

impl<'a> Turns<'a> {
    pub(super) fn new(view: &'a ServiceView<'a>, pace: &'a Pace) -> Self {
        let (resting, outdated, succeeded, stranded) = Default::default();
        Self { view, pace, busy: 0, surge: 0, unavailable: 0, resting, outdated, succeeded, stranded }
    }

    pub(super) fn add(&mut self, slot: &'a Slot<'a>, progress: SlotProgress<'a>) {
        let view = self.view;
        let leaving = slot.containers.iter().filter(|container| view.is_leaving(container)).count();
        match if leaving > 0 { SlotProgress::Changing } else { progress } {
            SlotProgress::Idle => {}
            SlotProgress::Up(container) => {
                let ends_at = self.pace.turn_ends_at(slot, container, view.moment);
                self.resting.extend((ends_at > view.moment.now).then_some(ends_at));
            }
            SlotProgress::Outdated(container) => self.outdated.push((slot, container)),
            SlotProgress::Stranded { pending, former } => self.stranded.push((slot, pending, former)),
            SlotProgress::Prepared(former) => {
                self.busy += 1;
                self.succeeded.push(former);
            }
            SlotProgress::Changing => {
                let serves = slot.live().any(|container| view.serves(container));
                let extra = (slot.live().count() + leaving).saturating_sub(1) as u32;
                self.busy += 1;
                self.surge += extra.max(slot.live().any(|container| view.may_serve(container)).into());
                self.unavailable += u32::from(!serves);
            }
        }
    }

    /// Begins as many turns as the bounds allow.
    pub(super) fn begin_next(mut self, plan: &mut ReconcilePlan) {
        let RollingBounds { surge, mut unavailable, parallelism } = self.pace.bounds;
        // A node without room does not delay the others, unless this very update has left its slot empty.
        let is_outdated = |ended: &Container| self.outdated.iter().any(|(_, it)| it.revision == ended.revision);
        let emptied = self.empty().filter(|(slot, _)| slot.pinned.is_none() || slot.ended().any(is_outdated));
        unavailable = unavailable.saturating_sub(emptied.count() as u32);
        // The bounds may allow a surge by now, of which a successor that waits cannot make use.
        for former in self.succeeded.iter().take(unavailable.max(1).saturating_sub(self.unavailable) as usize) {
            self.view.release(plan, former);
            self.unavailable += 1;
        }

        if self.make_room(plan) || self.blocker().is_some() {
            return;
        }
        let turns = parallelism.min(surge + unavailable);
        if self.busy >= turns {
            return;
        }
        for (slot, container) in self.queue() {
            if !self.has_turn(plan, slot, container, turns) {
                return;
            }
            if self.surge < surge {
                plan.create.push(slot.creation(self.view, None, Some(container)));
                self.surge += 1;
            } else if self.unavailable < unavailable {
                if surge == 0 && self.view.prepares_successor_of(container) {
                    plan.create.push(slot.preparation(self.view, None, container));
                } else {
                    self.view.release(plan, container);
                }
                self.unavailable += 1;
            } else {
                return;
            }
            self.busy += 1;
        }
    }

    /// Whether one of so many turns is free for a container. If only time must pass for that, plans to look again.
    fn has_turn(&self, plan: &mut ReconcilePlan, slot: &Slot<'_>, container: &Container, turns: u32) -> bool {
        // A container that only moves to another node is replaced by one of the same revision, so there is no new
        // revision to wait for.
        let resting = if container.revision.number == slot.target { &[][..] } else { &self.resting };
        let is_free = self.busy as usize + resting.len() < turns as usize;
        if !is_free && let Some(at) = resting.iter().min() {
            plan.wake(&self.view.service.id, *at);
        }
        is_free
    }

    /// Takes the outdated containers in the order in which they are replaced.
    ///
    /// A container whose node has no room for a second one comes first. Its successor starts on another node, and a
    /// later one takes its place; if it came last, its node would be left with too few.
    fn queue(&mut self) -> Vec<(&'a Slot<'a>, &'a Container)> {
        let mut queue = mem::take(&mut self.outdated);
        if self.pace.bounds.surge > 0 {
            let (state, reservations) = (self.view.state, self.view.service.spec.resources.reservations);
            let mut known = BTreeMap::new();
            let mut has_room = |node: &'a NodeId| {
                *known.entry(node).or_insert_with(|| scheduler::can_reserve(state, node, reservations))
            };
            queue.sort_by_cached_key(|&(_, container)| container.node.as_ref().is_none_or(&mut has_room));
        }
        queue
    }

    /// Stops a container that serves before its successor is ready, because no node has room for both, or because it
    /// must leave its node in any case. Returns whether it has.
    ///
    /// This is the last resort, for one container at a time: a slot that is busy may still free room.
    fn make_room(&self, plan: &mut ReconcilePlan) -> bool {
        let ServiceView { state, standing, .. } = *self.view;
        // After a change of leader, nodes that have not been heard from yet may have room.
        let is_complete = || state.nodes().all(|node| standing(&node.id).health != Health::Unknown);
        if self.stranded.is_empty() || self.busy > 0 || !is_complete() {
            return false;
        }
        let (blocker, has_made_room) = (self.blocker(), self.has_made_room());
        let beside = self.stranded.iter().filter_map(|&(slot, pending, former)| Some((slot, former?, pending)));
        // Only its own predecessor keeps a container from the other nodes.
        let blocker = blocker.filter(|pending| state.awaited_predecessor(pending).is_none());
        let elsewhere = self.outdated.iter().filter_map(|&(slot, former)| Some((slot, former, blocker?)));
        let next = beside.chain(elsewhere).find(|(_, former, pending)| {
            if pending.follows(former) {
                return scheduler::waits_for_predecessors_end(state, former, pending, standing);
            }
            self.view.must_move(former) || (!has_made_room && self.fits_without(former, pending))
        });
        let Some((_, former, _)) = next.filter(|(slot, former, _)| self.has_turn(plan, slot, former, 1)) else {
            return false;
        };
        self.view.release(plan, former);
        true
    }

    /// The slots that have nothing but a pending container.
    fn empty(&self) -> impl Iterator<Item = (&'a Slot<'a>, &'a Container)> {
        self.stranded.iter().filter(|(.., former)| former.is_none()).map(|&(slot, pending, _)| (slot, pending))
    }

    /// Returns a pending container for which room must be made before the update can go on. An empty slot keeps nothing
    /// from starting beside its predecessor, and the containers of a global service cannot make room for one another.
    fn blocker(&self) -> Option<&'a Container> {
        let mut unpinned = self.stranded.iter().filter(|(slot, ..)| slot.pinned.is_none());
        unpinned.find(|(.., former)| former.is_some() || self.pace.bounds.surge == 0).map(|&(_, pending, _)| pending)
    }

    /// Whether an empty slot's container would fit where its predecessor was. Then the scheduler has not seen that yet,
    /// or has a reason that stopping more would not remove, like a process that listens on the port.
    fn has_made_room(&self) -> bool {
        self.empty().any(|(slot, pending)| slot.ended().any(|ended| self.fits_without(ended, pending)))
    }

    fn fits_without(&self, gone: &Container, pending: &Container) -> bool {
        scheduler::has_room_without(self.view.state, gone, pending, self.view.standing)
    }
}
