//! Conditions of nodes, such as `disk_full`: reported by their agents, or detected by the leader.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tokio::time::Instant;
pub use warren_manager_planner::{CONDITIONS, Condition};
pub(crate) use warren_manager_planner::{RESTIC_MISSING, SHUTTING_DOWN};
use warren_proto::v1;
use warren_spec::Controllers;

use crate::clock::Timestamp;

/// How far a node's clock may be from the leader's. The measured difference includes the time that the message was in
/// transit.
const SKEW: Duration = Duration::from_secs(10);
/// Differences of up to this many milliseconds are attributed to transit time and not corrected.
const TOLERATED: i64 = 2000;
/// Limits on what an agent may report. Agents send less than this.
const MAX_CONDITIONS: usize = 16;
const MAX_TYPE: usize = 32;
const MAX_MESSAGE: usize = 512;
const MAX_LISTENERS: usize = 4096;
const MAX_PATHS: usize = 512;

const CLOCK_SKEWED: &str = "clock_skewed";
const REPORTS_REFUSED: &str = "reports_refused";
/// How long `reports_refused` is shown after the last rejected report.
const REFUSED_FOR: Duration = Duration::from_secs(600);

/// A node's conditions: those that its agent reports, and those that the leader detects.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Conditions {
    reported: BTreeMap<String, Condition>,
    clock: Option<Condition>,
    /// The condition that a part of the node's reports was rejected, and until when it is shown.
    refused: Option<(Condition, Instant)>,
    /// Offset in milliseconds that converts the node's times to the leader's clock. It only changes when it is off by
    /// more than `TOLERATED`, so that a status that is reported again has the same times as before.
    shift: i64,
    /// Ports on which processes of the node listen. These are not conditions, but reported with them.
    listeners: BTreeSet<(u32, i32)>,
    /// The TCP ports among them that belong to the node's ingress.
    ingress_ports: BTreeSet<u32>,
    /// The nodes that it does not reach through the overlay.
    pub(super) overlay: v1::OverlayReport,
    pub(super) reach: Option<v1::OverlayReach>,
}

fn millis(time: Timestamp) -> i64 {
    i64::try_from(time.0).unwrap_or(i64::MAX)
}

fn is_type(text: &str) -> bool {
    (1..=MAX_TYPE).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_')
}

impl Conditions {
    /// Replaces the conditions that the agent reports. Returns whether the set of their types has changed.
    pub(super) fn set(&mut self, reported: Vec<v1::NodeCondition>, now: Timestamp) -> bool {
        let mut conditions = BTreeMap::new();
        let is_agents = |kind: &str| is_type(kind) && ![CLOCK_SKEWED, REPORTS_REFUSED].contains(&kind);
        for reported in reported.into_iter().filter(|reported| is_agents(&reported.r#type)).take(MAX_CONDITIONS) {
            let since = self.reported.get(&reported.r#type).map_or(now, |known| known.since);
            let condition = Condition {
                kind: reported.r#type.clone(),
                message: reported.message.chars().take(MAX_MESSAGE).collect(),
                since,
                blocks: reported.blocks_scheduling,
            };
            conditions.insert(reported.r#type, condition);
        }
        let changed = !conditions.keys().eq(self.reported.keys());
        self.reported = conditions;
        changed
    }

    /// Compares the node's clock with the leader's. Returns whether the condition for this began or ended.
    pub(super) fn set_clock(&mut self, clock: Timestamp, now: Timestamp) -> bool {
        let (ahead, behind) = (clock.since(now), now.since(clock));
        let wrong = match (ahead > SKEW, behind > SKEW) {
            (true, _) => Some(format!("its clock is {} s ahead of the leader's", ahead.as_secs())),
            (_, true) => Some(format!("its clock is {} s behind the leader's", behind.as_secs())),
            _ => None,
        };
        let exact = millis(now) - millis(clock);
        if (exact - self.shift).abs() > TOLERATED {
            self.shift = if exact.abs() > TOLERATED { exact } else { 0 };
        }
        let changed = wrong.is_some() != self.clock.is_some();
        self.clock = wrong.map(|message| Condition {
            kind: CLOCK_SKEWED.to_owned(),
            message,
            since: self.clock.as_ref().map_or(now, |known| known.since),
            blocks: false,
        });
        changed
    }

    /// Records that a part of the node's reports was rejected. Returns whether the condition for this is new.
    pub(super) fn set_refused(&mut self, message: String, now: Timestamp, at: Instant) -> bool {
        let known = self.refused.take().filter(|(_, until)| at < *until);
        let is_new = known.is_none();
        let since = known.map_or(now, |(known, _)| known.since);
        let condition = Condition { kind: REPORTS_REFUSED.to_owned(), message, since, blocks: false };
        self.refused = Some((condition, at + REFUSED_FOR));
        is_new
    }

    pub(super) fn set_listeners(&mut self, listeners: &[v1::NodeListener]) {
        let ports = listeners.iter().take(MAX_LISTENERS).map(|listener| (listener.port, listener.protocol));
        self.listeners = ports.collect();
        self.ingress_ports = listeners.iter().take(MAX_LISTENERS).filter(|it| it.ingress).map(|it| it.port).collect();
    }

    pub(super) fn set_overlay(&mut self, mut report: v1::OverlayReport, mut reach: Option<v1::OverlayReach>) {
        if let Some(v1::OverlayReach { unreached, .. }) = &mut reach {
            unreached.retain(|id| id.len() <= MAX_MESSAGE);
            unreached.truncate(MAX_PATHS);
        }
        self.reach = reach;
        report.broken.truncate(MAX_PATHS);
        report.advice = report.advice.chars().take(MAX_MESSAGE).collect();
        self.overlay = report;
    }

    pub(super) fn ingress_listens(&self, port: u32) -> bool {
        self.ingress_ports.contains(&port)
    }

    pub(super) fn listens(&self, port: u32, protocol: v1::Protocol) -> bool {
        self.listeners.contains(&(port, protocol.into()))
    }

    pub(super) fn shift(&self) -> i64 {
        self.shift
    }

    pub(super) fn blocks(&self) -> bool {
        self.reported.values().any(|condition| condition.blocks)
    }

    pub(super) fn is_shutting_down(&self) -> bool {
        self.reported.contains_key(SHUTTING_DOWN)
    }

    pub(super) fn absent_controllers(&self) -> Controllers {
        Controllers::matching(|controller| self.reported.contains_key(controller.condition()))
    }

    pub(super) fn all(&self, at: Instant) -> Vec<Condition> {
        let refused = self.refused.iter().filter(|(_, until)| at < *until).map(|(condition, _)| condition);
        let mut all: Vec<_> = self.clock.iter().chain(refused).chain(self.reported.values()).cloned().collect();
        all.sort_by(|a, b| a.kind.cmp(&b.kind));
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn said(kind: &str, message: &str, blocks_scheduling: bool) -> v1::NodeCondition {
        v1::NodeCondition { r#type: kind.to_owned(), message: message.to_owned(), since: None, blocks_scheduling }
    }

    #[test]
    fn an_updated_condition_keeps_its_start_time() {
        let mut conditions = Conditions::default();
        assert!(!conditions.set(Vec::new(), Timestamp(1000)));
        let full = || said("disk_full", "1 MiB left", true);
        assert!(
            conditions.set(vec![full(), said("Bad type", "", true), said(&"x".repeat(99), "", true)], Timestamp(2000))
        );
        assert!(conditions.blocks());
        assert!(!conditions.set(vec![said("disk_full", "0 MiB left", true)], Timestamp(3000)), "only its words");
        let [only] = conditions.all(Instant::now()).try_into().expect("one");
        assert_eq!((only.message.as_str(), only.since), ("0 MiB left", Timestamp(2000)));
        assert!(conditions.set(vec![said("probes_absent", "", false)], Timestamp(4000)));
        assert!(!conditions.blocks());
    }

    #[test]
    fn a_large_clock_difference_is_a_condition() {
        let mut conditions = Conditions::default();
        let now = Timestamp(10_000_000);
        assert!(!conditions.set_clock(Timestamp(10_009_000), now));
        assert!(conditions.set_clock(Timestamp(13_600_000), now));
        assert_eq!(conditions.all(Instant::now())[0].message, "its clock is 3600 s ahead of the leader's");
        assert!(!conditions.set_clock(Timestamp(6_400_000), now), "it is wrong as before");
        assert_eq!(conditions.all(Instant::now())[0].message, "its clock is 3600 s behind the leader's");
        assert!(!conditions.blocks());
        assert_eq!(conditions.shift(), 3_600_000);
        conditions.set_clock(Timestamp(6_400_900), now);
        assert_eq!(conditions.shift(), 3_600_000, "it is about the same");
        assert!(conditions.set_clock(now, now));
        assert_eq!(conditions.shift(), 0);
        assert!(conditions.all(Instant::now()).is_empty());
    }

    #[test]
    fn rejected_reports_are_a_temporary_condition() {
        let mut conditions = Conditions::default();
        let (now, at) = (Timestamp(1000), Instant::now());
        assert!(conditions.set_refused("an address".to_owned(), now, at));
        assert!(!conditions.set_refused("another".to_owned(), Timestamp(2000), at + REFUSED_FOR / 2), "it is known");
        let [only] = conditions.all(at + REFUSED_FOR).try_into().expect("one");
        assert_eq!((only.message.as_str(), only.since, only.blocks), ("another", now, false));
        assert!(conditions.all(at + REFUSED_FOR * 2).is_empty());
        assert!(conditions.set_refused("again".to_owned(), Timestamp(3000), at + REFUSED_FOR * 2));
        let _ = conditions.set(vec![said("reports_refused", "nothing of the kind", false)], now);
        assert_eq!(conditions.all(at + REFUSED_FOR * 2)[0].message, "again", "it is not the node's to say");
    }
}
