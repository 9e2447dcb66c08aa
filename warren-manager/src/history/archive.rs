//! Tallies by entity, topic and step, within a bound of memory.

use std::{
    collections::BTreeMap,
    mem::{self, discriminant},
    ops::Range,
};

use serde::{Deserialize, Serialize};
use warren_spec::Stack;

use super::{
    frames::{Cell, Frames},
    tally::{COLUMNS, Tally, Topic},
};
use crate::ids::{NodeId, ServiceId};

/// Limit on each of a service's failing names, outside peers, and peers in the cluster. Further ones count as `other`.
pub(super) const MAX_TOPICS: usize = 256;
/// Bytes of a track other than its buffers: its entry in a half-full tree, its entity's name, and the allocator's headers.
const TRACK_OVERHEAD: usize = 2 * size_of::<(Entity, Track)>() + 160;
/// Fine steps in a coarse one.
const FINE_STEPS: u64 = Tier::Coarse.step() / Tier::Fine.step();

/// A time on the history's clock, which never steps.
pub(super) type Millis = u64;
/// What a report adds.
pub(super) type Increases = BTreeMap<Entity, BTreeMap<Topic, Tally>>;

/// What has a history. Stacks and the cluster have their own sums, so that reading them reads no service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Entity {
    Cluster,
    Stack(Stack),
    Service(ServiceId),
    Node(NodeId),
}

/// A resolution. Everything is added to both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tier {
    Fine,
    Coarse,
}

/// The tracks of all entities.
#[derive(Debug)]
pub(super) struct Archive {
    tracks: BTreeMap<Entity, Track>,
    size: usize,
    max_size: usize,
    /// For each tier, the step before which everything was dropped for lack of memory.
    evicted_before: [u64; 2],
}

/// The history of one entity.
#[derive(Debug, Default)]
struct Track {
    /// Each with the time of its last increase. The one at index `i` has the columns from `i * COLUMNS`.
    topics: Vec<(Topic, Millis)>,
    tiers: [Frames; 2],
    /// The fine step from which nothing is saved or loaded. So most reports need no second copy for the next save.
    unsaved_from: u64,
    /// What is not saved of the fine steps before it.
    unsaved: Frames,
}

/// What reports have added to a track between two saves, in fine steps.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct TrackDelta {
    pub(super) entity: Entity,
    /// Those that the frames use, by their index in the track.
    topics: BTreeMap<usize, (Topic, Millis)>,
    frames: Frames,
}

// === impl Tier ===

impl Tier {
    pub(super) const ALL: [Self; 2] = [Self::Fine, Self::Coarse];

    pub(super) const fn step(self) -> Millis {
        match self {
            Self::Fine => 10_000,
            Self::Coarse => 300_000,
        }
    }

    pub(super) const fn retention(self) -> Millis {
        match self {
            Self::Fine => 3_600_000,
            Self::Coarse => 86_400_000,
        }
    }

    pub(super) fn oldest_step(self, now: Millis) -> u64 {
        now.saturating_sub(self.retention()) / self.step()
    }
}

// === impl Archive ===

impl Archive {
    pub(super) fn new(max_size: usize) -> Self {
        Self { tracks: BTreeMap::new(), size: 0, max_size, evicted_before: [0; 2] }
    }

    /// Spreads increases evenly over the time in which they were counted, which ends now.
    pub(super) fn add(&mut self, span: &Range<Millis>, increases: Increases) {
        for (entity, tallies) in increases {
            let horizons = self.horizons(span.end);
            self.size -= self.tracks.get(&entity).map_or(0, Track::size);
            let track = self.tracks.entry(entity).or_default();
            track.drop_before(horizons);
            track.add(span, tallies, horizons);
            self.size += track.size();
            while self.size > self.max_size {
                self.evict(span.end);
            }
        }
    }

    /// Returns what reports have added since the last call.
    pub(super) fn take_unsaved(&mut self, now: Millis) -> Vec<TrackDelta> {
        let deltas = self.tracks.iter_mut().map(|(entity, track)| {
            track.set_aside_unsaved(now);
            let frames = mem::take(&mut track.unsaved);
            let mut topics = BTreeMap::new();
            for index in frames.since(0).map(|(_, (column, _))| column / COLUMNS) {
                topics.entry(index).or_insert_with(|| track.topics[index].clone());
            }
            TrackDelta { entity: entity.clone(), topics, frames }
        });
        deltas.filter(|delta| !delta.topics.is_empty()).collect()
    }

    /// Adds what another process has saved. `own_time` converts its times, to `now` at the latest.
    pub(super) fn load(&mut self, delta: TrackDelta, now: Millis, own_time: impl Fn(Millis) -> Millis) {
        let TrackDelta { entity, topics, frames } = delta;
        let horizons = self.horizons(now);
        self.size -= self.tracks.get(&entity).map_or(0, Track::size);
        let track = self.tracks.entry(entity).or_default();
        track.set_aside_unsaved(now);
        track.drop_before(horizons);
        let indexes: BTreeMap<usize, usize> =
            topics.into_iter().map(|(index, (topic, at))| (index, track.index(topic, own_time(at)))).collect();
        for tier in Tier::ALL {
            let cells = frames.since(0).filter_map(|(step, (column, amount))| {
                let step = own_time(step * Tier::Fine.step()) / tier.step();
                let column = indexes.get(&(column / COLUMNS))? * COLUMNS + column % COLUMNS;
                (step >= horizons[tier as usize]).then_some((step, (column, amount)))
            });
            track.tiers[tier as usize].add_all(cells);
        }
        self.size += track.size();
        while self.size > self.max_size {
            self.evict(now);
        }
    }

    /// Drops the fine steps up to a time.
    pub(super) fn evict_fine(&mut self, until: Millis, now: Millis) {
        self.tracks.values_mut().for_each(|track| track.set_aside_unsaved(now));
        let before = &mut self.evicted_before[Tier::Fine as usize];
        *before = (until / Tier::Fine.step() + 1).max(*before);
        self.sweep(now, |_| true);
    }

    /// Drops what has expired, and the tracks of entities that no longer exist.
    pub(super) fn sweep(&mut self, now: Millis, exists: impl Fn(&Entity) -> bool) {
        let horizons = self.horizons(now);
        self.tracks.retain(|entity, track| {
            track.drop_before(horizons);
            exists(entity) && track.tiers.iter().any(|frames| frames.first_step().is_some())
        });
        self.size = self.tracks.values().map(Track::size).sum();
    }

    /// Returns an entity's cells of a topic from a step on, each with its step. A peer stands for all peers.
    pub(super) fn read(
        &self,
        entity: &Entity,
        kind: &Topic,
        tier: Tier,
        step: u64,
    ) -> impl Iterator<Item = (u64, Cell)> {
        let kind = discriminant(kind);
        self.tracks.get(entity).into_iter().flat_map(move |track| {
            track.tiers[tier as usize].since(step).filter_map(move |(step, (column, amount))| {
                let (topic, _) = &track.topics[column / COLUMNS];
                (discriminant(topic) == kind).then_some((step, (column % COLUMNS, amount)))
            })
        })
    }

    /// Returns the sums of some of an entity's topics from a step on, each with the time of its last increase. Reads no
    /// frame if none of them has increased.
    pub(super) fn sums(
        &self,
        entity: &Entity,
        tier: Tier,
        step: u64,
        is_wanted: impl Fn(&Topic) -> bool,
    ) -> Vec<(&Topic, Tally, Millis)> {
        let Some(track) = self.tracks.get(entity) else { return Vec::new() };
        let counts = |(topic, at): &(Topic, Millis)| at / tier.step() >= step && is_wanted(topic);
        if !track.topics.iter().any(counts) {
            return Vec::new();
        }
        let mut sums = vec![Tally::default(); track.topics.len()];
        for (_, (column, amount)) in track.tiers[tier as usize].since(step) {
            sums[column / COLUMNS].add(column % COLUMNS, amount);
        }
        let wanted = track.topics.iter().zip(sums).filter(|(topic, sum)| counts(topic) && !sum.is_empty());
        wanted.map(|((topic, at), sum)| (topic, sum, *at)).collect()
    }

    /// Returns the time before which a tier was dropped for lack of memory.
    pub(super) fn evicted_before(&self, tier: Tier) -> Millis {
        self.evicted_before[tier as usize] * tier.step()
    }

    /// Counts the bytes in use.
    #[cfg(test)]
    pub(super) fn size(&self) -> usize {
        self.tracks.values().map(Track::size).sum()
    }

    /// Returns the first step that each tier keeps.
    fn horizons(&self, now: Millis) -> [u64; 2] {
        Tier::ALL.map(|tier| tier.oldest_step(now).max(self.evicted_before[tier as usize]))
    }

    /// Drops the oldest sixteenth of the larger tier, for all entities alike: what remains is complete.
    fn evict(&mut self, now: Millis) {
        let frames = |tier: Tier| self.tracks.values().map(move |track| &track.tiers[tier as usize]);
        let [fine, coarse] = Tier::ALL.map(|tier| frames(tier).map(Frames::heap_size).sum::<usize>());
        let tier = if fine >= coarse { Tier::Fine } else { Tier::Coarse };
        if let Some(oldest) = frames(tier).filter_map(Frames::first_step).min() {
            self.evicted_before[tier as usize] = oldest + 1 + (now / tier.step() - oldest) / 16;
        }
        self.sweep(now, |_| true);
    }
}

// === impl Track ===

impl Track {
    fn add(&mut self, span: &Range<Millis>, tallies: BTreeMap<Topic, Tally>, horizons: [u64; 2]) {
        let mut cells = Vec::new();
        for (topic, tally) in tallies {
            let first = self.index(topic, span.end) * COLUMNS;
            cells.extend(tally.cells().map(|(column, amount)| (first + column, amount)));
        }
        // Then one pass over a frame finds them all.
        cells.sort_by_key(|(column, _)| *column);

        let length = Tier::Fine.step();
        for begin in (span.start / length..=span.end / length).map(|step| step * length) {
            let part = |amount| share_before(begin + length, span, amount) - share_before(begin, span, amount);
            let mut parts: Vec<_> = cells.iter().map(|(column, amount)| (*column, part(*amount))).collect();
            parts.retain(|(_, amount)| *amount > 0);
            if !parts.is_empty() && begin / length < self.unsaved_from {
                self.unsaved.add(begin / length, &parts);
            }
            for tier in Tier::ALL {
                let step = begin / tier.step();
                if !parts.is_empty() && step >= horizons[tier as usize] {
                    self.tiers[tier as usize].add(step, &parts);
                }
            }
        }
    }

    /// Copies all that is not saved to `unsaved`, where it stays apart from what is loaded.
    fn set_aside_unsaved(&mut self, now: Millis) {
        self.unsaved.add_all(self.tiers[Tier::Fine as usize].since(self.unsaved_from));
        self.unsaved_from = now / Tier::Fine.step() + 1;
    }

    /// Returns the index of a topic that increases now. A new one takes the place of one whose frames have expired.
    fn index(&mut self, topic: Topic, now: Millis) -> usize {
        let has_expired = |(_, at): &(Topic, Millis)| at / Tier::Coarse.step() < Tier::Coarse.oldest_step(now);
        let known = self.topics.iter().position(|(known, _)| *known == topic);
        let rivals = self.topics.iter().filter(|it| !has_expired(it) && it.0.shares_limit_with(&topic));
        if known.is_none() && rivals.count() >= MAX_TOPICS && topic != topic.unnamed() {
            self.index(topic.unnamed(), now)
        } else if let Some(index) = known.or_else(|| self.topics.iter().position(has_expired)) {
            self.topics[index] = (topic, now.max(self.topics[index].1));
            index
        } else {
            self.topics.push((topic, now));
            self.topics.len() - 1
        }
    }

    fn drop_before(&mut self, horizons: [u64; 2]) {
        self.tiers.iter_mut().zip(horizons).for_each(|(frames, step)| frames.drop_before(step));
        self.unsaved.drop_before(horizons[Tier::Coarse as usize] * FINE_STEPS);
    }

    fn size(&self) -> usize {
        let names: usize = self.topics.iter().map(|(topic, _)| topic.heap_size()).sum();
        let frames: usize = self.tiers.iter().map(Frames::heap_size).sum();
        TRACK_OVERHEAD + self.topics.capacity() * size_of::<(Topic, Millis)>() + names + frames
    }
}

// === impl TrackDelta ===

impl TrackDelta {
    /// Moves all of each coarse step into its first fine one.
    pub(super) fn coarsen(&mut self) {
        let fine = mem::take(&mut self.frames);
        self.frames.add_all(fine.since(0).map(|(step, cell)| (step - step % FINE_STEPS, cell)));
    }
}

/// Returns how much of an amount that is spread over a span lies before a time. Rounding this, and not the parts,
/// conserves the amount.
fn share_before(time: Millis, span: &Range<Millis>, amount: u64) -> u64 {
    if time <= span.start {
        0
    } else if time >= span.end {
        amount
    } else {
        let length = u128::from(span.end - span.start);
        ((u128::from(amount) * u128::from(time - span.start) + length / 2) / length) as u64
    }
}
