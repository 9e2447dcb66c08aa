//! The nodes' latest counters. A leader that is stopped leaves them to the next, which counts on from them (ADR 67).

use super::{
    archive::{Millis, Tier},
    coverage::{Cadence, GRACE, MAX_PAUSE},
    intake::Intake,
    recording::{Handover, NodeCounters, Present, Recording},
};

/// More would delay the leader's stop, and not fit into a segment.
const MAX_SERIES: usize = 20_000;

impl Recording {
    /// Returns the counters, once they no longer change.
    pub(super) fn hand_over(&self, present: Present<'_>) -> Option<Handover> {
        let series = self.nodes.values().flat_map(|reporter| reporter.intake.series());
        let (term, at) = self.led.filter(|_| self.is_closed && series.count() <= MAX_SERIES)?;
        // Until its second report, a part of a node's series may be missing.
        let nodes =
            self.nodes.iter().filter(|(_, reporter)| reporter.telemetry.span.is_some()).map(|(id, reporter)| {
                let counters = NodeCounters {
                    telemetry_at: reporter.telemetry.last_at.map(|at| present.wall_time(at)),
                    intake: reporter.intake.save(at),
                    usage_at: reporter.usage.last_at.map(|at| present.wall_time(at)),
                    machine: reporter.machine,
                    containers: reporter.containers.clone(),
                };
                (id.clone(), counters)
            });
        Some(Handover { term, at: present.wall_time(at), nodes: nodes.collect() })
    }

    /// What shows in a leader's first reports may have begun as soon as the last one was stopped.
    pub(super) fn earliest_onset(&self, seen_at: Millis) -> Millis {
        let elected_at = self.not_leading.within(0..Millis::MAX).last().map_or(0, |absence| absence.end);
        if seen_at <= elected_at + GRACE { seen_at.min(self.leads_since) } else { seen_at }
    }

    /// Keeps the latest counters, in case this manager is elected.
    pub(super) fn receive(&mut self, handover: Handover) {
        self.handover = self.handover.take().into_iter().chain([handover]).max_by_key(|kept| (kept.term, kept.at));
    }

    /// Goes on where the last leader has stopped, unless a node has reported since.
    pub(super) fn take_over(&mut self, present: Present<'_>, term: u64) {
        let Some(handover) = self.handover.take() else { return };
        let own_time = |at| present.own_time(at).min(present.now);
        let stopped_at = own_time(handover.at).min(self.leads_since);
        let has_reports = self.nodes.values().any(|node| node.telemetry.last_at.or(node.usage.last_at).is_some());
        // The leader of a term in between would have counted the same increases.
        if has_reports || term > handover.term + 1 || present.now - stopped_at > MAX_PAUSE {
            return;
        }

        // Its segments are placed to within a step.
        self.loaded.load(stopped_at.saturating_sub(Tier::Fine.step())..self.leads_since);
        self.leads_since = stopped_at;
        for (id, counters) in handover.nodes {
            let reporter = self.nodes.entry(id).or_default();
            reporter.telemetry = Cadence { last_at: counters.telemetry_at.map(own_time), span: None };
            reporter.intake = Intake::from(counters.intake);
            reporter.usage = Cadence { last_at: counters.usage_at.map(own_time), span: None };
            reporter.machine = counters.machine;
            reporter.containers = counters.containers;
        }
    }
}
