//! A window of the history, and its gaps.

use std::ops::Range;

use warren_proto::v1::{self, HistoryGapCause};
use warren_spec::Stack;

use super::{
    archive::{Entity, Millis, Tier},
    coverage::GRACE,
    recording::{Present, Recording},
    tally::{Count, Tally, Topic},
};
use crate::{
    ids::ServiceId,
    state::{Node, Service},
};

/// Number of the latest silences of nodes that a response has.
const MAX_SILENCES: usize = 100;

/// The steps of a window that ends now.
#[derive(Debug)]
pub(crate) struct Excerpt<'a> {
    pub(super) recording: &'a Recording,
    pub(super) present: Present<'a>,
    pub(super) window: Millis,
    /// This manager's hostname.
    pub(super) leader: &'a str,
    /// Whether it has run since it created the cluster.
    pub(super) is_founder: bool,
}

impl Excerpt<'_> {
    pub(super) fn tier(&self) -> Tier {
        if self.window <= Tier::Fine.retention() { Tier::Fine } else { Tier::Coarse }
    }

    /// Returns the steps that the window touches.
    pub(super) fn steps(&self) -> Range<u64> {
        let (now, step) = (self.present.now, self.tier().step());
        now.saturating_sub(self.window) / step..now / step + 1
    }

    /// Returns the time of those steps.
    pub(super) fn span(&self) -> Range<Millis> {
        self.steps().start * self.tier().step()..self.present.now
    }

    /// Returns the part of it that has not been evicted.
    pub(super) fn kept(&self) -> Range<Millis> {
        let Range { start, end } = self.span();
        self.recording.archive.evicted_before(self.tier()).clamp(start, end)..end
    }

    /// Returns the sums of some of a service's topics, each with the time of its last increase.
    pub(super) fn sums(&self, service: &Service, is_wanted: impl Fn(&Topic) -> bool) -> Vec<(&Topic, Tally, Millis)> {
        self.recording.archive.sums(&Entity::Service(service.id.clone()), self.tier(), self.steps().start, is_wanted)
    }

    /// Returns a service's requests through the ingresses, and those from anywhere.
    pub(crate) fn requests(&self, service: &Service) -> [v1::Attempts; 2] {
        [Topic::Requests, Topic::Served].map(|wanted| {
            let tally =
                self.sums(service, |topic| *topic == wanted).pop().map(|(_, tally, _)| tally).unwrap_or_default();
            v1::Attempts { count: tally[Count::Attempts], failures: tally[Count::Failed] }
        })
    }

    /// Returns the seconds in which those sums were counted; at least 1.
    pub(super) fn seconds(&self) -> f64 {
        self.recording.with_telemetry.seconds_within(self.kept()).max(1.0)
    }

    pub(super) fn gaps(&self, entities: &[Entity]) -> Vec<v1::HistoryGap> {
        let mut gaps = Vec::new();
        let (mut recorded_from, leader) = (self.span().start, self.leader);
        let created_at = self.present.state.cluster().map_or(0, |cluster| self.present.own_time(cluster.created_at));
        let not_leading = self.recording.not_leading.within(0..self.present.now);
        for absence in not_leading.flat_map(|span| self.recording.loaded.missing(span)) {
            let span = absence.start.max(self.span().start)..absence.end;
            if absence.start <= recorded_from {
                recorded_from = recorded_from.max(absence.end);
            }
            gaps.push(if absence.start == 0 && (self.is_founder || absence.end <= created_at + GRACE) {
                (span, HistoryGapCause::ClusterCreated, "", "the cluster did not exist yet".to_owned())
            } else if absence.end < self.recording.leads_since {
                (span, HistoryGapCause::LeaderChanged, "", "not saved by an earlier leader".to_owned())
            } else {
                (span, HistoryGapCause::LeaderChanged, leader, format!("{leader} became the leader, or restarted"))
            });
        }
        let evicted = recorded_from..self.kept().start;
        gaps.push((evicted, HistoryGapCause::MemoryBound, "", "dropped to stay within the memory bound".to_owned()));
        for (span, hostname) in self.silences(entities) {
            gaps.push((span, HistoryGapCause::NodeSilent, hostname, format!("{hostname} did not report")));
        }
        gaps.retain(|(span, ..)| !span.is_empty());
        gaps.sort_by_key(|(span, ..)| span.start);
        let gaps = gaps.into_iter().map(|(span, cause, hostname, message)| v1::HistoryGap {
            from: Some(self.present.wall_time(span.start).to_proto()),
            to: Some(self.present.wall_time(span.end).to_proto()),
            cause: cause.into(),
            hostname: hostname.to_owned(),
            message,
        });
        gaps.collect()
    }

    /// Returns when nodes that matter to the entities did not report, with their hostnames.
    pub(super) fn silences(&self, entities: &[Entity]) -> Vec<(Range<Millis>, &str)> {
        let mut found = Vec::new();
        for node in self.present.state.nodes() {
            for silence in self.recording.silences(self.present, node).within(self.span()) {
                let span = silence.start..self.matters_until(node, entities, silence.end);
                found.extend((!span.is_empty()).then_some((span, node.description.hostname.as_str())));
            }
        }
        found.sort_by_key(|(span, _)| span.end);
        found.split_off(found.len().saturating_sub(MAX_SILENCES))
    }

    /// Returns until when, up to `end`, a node had containers of the entities.
    pub(super) fn matters_until(&self, node: &Node, entities: &[Entity], end: Millis) -> Millis {
        if entities.contains(&Entity::Cluster) || entities.contains(&Entity::Node(node.id.clone())) {
            return end;
        }
        let present = self.present;
        let theirs = present.state.containers_on(&node.id).filter(|it| includes(entities, it.stack(), &it.service));
        let statuses = theirs.filter(|it| present.own_time(it.created_at) < end).map(|it| &it.status);
        let ends =
            statuses.map(|it| if it.state.is_terminal() { present.own_time(it.changed_at).min(end) } else { end });
        ends.max().unwrap_or(0)
    }
}

/// Whether a service is one of the entities, or a part of one.
pub(super) fn includes(entities: &[Entity], stack: &Stack, service: &ServiceId) -> bool {
    entities.iter().any(|entity| match entity {
        Entity::Cluster => true,
        Entity::Stack(own) => own == stack,
        Entity::Service(own) => own == service,
        Entity::Node(_) => false,
    })
}
