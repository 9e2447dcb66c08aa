//! Which logs are read for some causes, and which of the lines that were found belong to each.
//!
//! The logs of a cause's *witnesses* are read: the culprit, the peers that may hide behind it, and its client. Reading
//! takes a call to each node, so the leader does it every few seconds at most, and uses the lines for all causes of about
//! the same onset.

use std::collections::BTreeMap;

use warren_findings::{cause, logs::are_alike};
use warren_manager_state::{clock::Timestamp, stack_named, time_of};
use warren_proto::v1;
use warren_spec::Stack;

use super::onsets_coincide;

/// The log of a service, to be read around an onset.
#[derive(Clone, Debug)]
pub struct WantedLog {
    /// That of the service.
    pub stack: Stack,
    /// Its name there.
    pub service: String,
    /// Zero for a cause without one.
    pub onset: Timestamp,
    /// The replica that is read first, if the cause names one.
    pub replica: String,
}

/// The frequent lines of the logs that were read.
#[derive(Debug, Default)]
pub struct LogLines(pub Vec<(WantedLog, Vec<v1::FrequentLogLine>)>);

impl LogLines {
    pub(super) fn add_to<'a>(&self, causes: impl Iterator<Item = (&'a str, &'a mut v1::RootCause)>) {
        for_each_cause(causes, |cause, own, witnesses| {
            let onset = time_of(cause.since);
            for witness in witnesses {
                let lines = self.of(own, witness, onset).iter();
                cause
                    .log_lines
                    .extend(lines.map(|line| v1::FrequentLogLine { service: witness.clone(), ..line.clone() }));
            }
        });
    }

    /// Brings the counts of the lines that an incident quotes up to date. It keeps their texts, which say how it began.
    pub fn count_in(&self, part: &mut v1::Incident) {
        let own = stack_named(&part.stack);
        let Some(cause) = &mut part.cause else { return };
        for quoted in &mut cause.log_lines {
            let lines = self.of(&own, &quoted.service, time_of(cause.since));
            if let Some(latest) = lines.iter().find(|line| are_alike(&line.text, &quoted.text)) {
                // A container that was replaced takes its lines with it.
                quoted.count = quoted.count.max(latest.count);
            }
        }
    }

    /// Returns the lines of a service since an onset. Its name is relative to the stack `own`.
    fn of(&self, own: &Stack, service: &str, onset: Timestamp) -> &[v1::FrequentLogLine] {
        let (stack, name) = own.resolve(service);
        let is_wanted =
            |log: &WantedLog| log.stack == stack && log.service == name && onsets_coincide(log.onset, onset);
        self.0.iter().find(|(log, _)| is_wanted(log)).map_or(&[], |(_, lines)| lines)
    }
}

/// Returns each witness of some causes once, with the first onset for which it is wanted.
pub(super) fn wanted<'a>(causes: impl Iterator<Item = (&'a str, &'a mut v1::RootCause)>) -> Vec<WantedLog> {
    let mut wanted = BTreeMap::new();
    for_each_cause(causes, |cause, own, witnesses| {
        for (stack, name) in witnesses.iter().map(|witness| own.resolve(witness)) {
            wanted.entry((stack.clone(), name.to_owned())).or_insert_with(|| WantedLog {
                stack,
                service: name.to_owned(),
                onset: time_of(cause.since),
                replica: cause.replica.clone(),
            });
        }
    });
    wanted.into_values().collect()
}

/// Visits the causes of some services and those within them, each with its stack and the witnesses that its readers may see.
pub(super) fn for_each_cause<'a>(
    causes: impl Iterator<Item = (&'a str, &'a mut v1::RootCause)>,
    mut visit: impl FnMut(&mut v1::RootCause, &Stack, &[String]),
) {
    for (service, first) in causes {
        let (stack, _) = Stack::split(service);
        let mut todo = vec![(first, false)];
        while let Some((cause, is_confined)) = todo.pop() {
            let witnesses = cause::witnesses(cause).filter(|name| !is_confined || stack.resolve(name).0 == stack);
            let witnesses = Vec::from_iter(witnesses.cloned());
            visit(cause, &stack, &witnesses);
            todo.extend(cause.others.iter_mut().map(|other| (other, is_confined)));
            todo.extend(cause.within_stack.as_deref_mut().map(|confined| (confined, true)));
        }
    }
}
