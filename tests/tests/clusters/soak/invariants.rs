//! Judges a round by what was observed in it.

use std::{collections::BTreeMap, fmt, time::Duration};

use warren_tests::{Daemon, Site};

use super::{
    clients::{Attempt, Failure, Observations, Route},
    plan::{Action, Round},
};

/// Time after healing in which all must be well.
pub(super) const RECOVERY: Duration = Duration::from_secs(30);
/// How long nodes may send connections to a machine that is gone.
const FAILOVER: Duration = Duration::from_secs(2);
/// How long `cluster health` may be ok while requests fail: a node is down after ten seconds.
const DETECTION: Duration = Duration::from_secs(15);
/// How long requests may fail before the webhook must know why.
const NOTIFICATION: Duration = Duration::from_secs(20);
/// How long an agent may take to add its rules to a new firewall, and its peers to use it again.
const FIREWALL: Duration = Duration::from_secs(5);

/// A problem that the webhook has received; at 0 if it was open before the round.
#[derive(Debug)]
pub(super) struct Told {
    pub at: Duration,
    pub message: String,
}

/// What happened in a round, with times from its start.
#[derive(Debug)]
pub(super) struct History {
    pub seen: Observations,
    pub told: Vec<Told>,
    /// When the fault was in effect.
    pub struck: Duration,
    pub healed: Duration,
    /// Since when all was well, or what never was.
    pub recovered: Result<Duration, String>,
    /// The build that served before.
    pub build: u32,
    /// Acknowledged writes, also of earlier rounds, that are gone.
    pub lost: Vec<String>,
    /// Errors of commands that had to succeed.
    pub errors: Vec<String>,
    /// Factor for all time limits: 1 unless the processors were overloaded.
    pub slowdown: f64,
}

/// Describes each broken invariant.
pub(super) fn violations(round: Round, history: &History) -> Vec<String> {
    let others = [
        history.lost_writes(),
        history.downgrade(),
        history.false_health(),
        history.untold(round),
        history.late_recovery(),
    ];
    others.into_iter().flatten().chain(history.failed_requests(round)).chain(history.errors.clone()).collect()
}

impl History {
    fn lost_writes(&self) -> Option<String> {
        self.lost.first().map(|first| format!("{} acknowledged writes are lost, like {first}", self.lost.len()))
    }

    fn downgrade(&self) -> Option<String> {
        let oldest = self.seen.builds().min().filter(|oldest| *oldest < self.build)?;
        Some(format!("build {oldest} served after build {}", self.build))
    }

    fn false_health(&self) -> Option<String> {
        self.seen.health.split(|(_, is_ok)| !is_ok).find_map(|checks| {
            let ok = checks.first()?.0..=checks.last()?.0;
            let mut failed = self.seen.failures().map(|(request, _)| request.began).filter(|began| ok.contains(began));
            let (first, last) = (failed.next()?, failed.last()?);
            (last - first > DETECTION.mul_f64(self.slowdown))
                .then(|| format!("`cluster health` stayed ok while requests failed from {first:.1?} to {last:.1?}"))
        })
    }

    fn untold(&self, round: Round) -> Option<String> {
        let mut failed = self.seen.failures().map(|(request, _)| request.began);
        let first = failed.next()?;
        let due = first + NOTIFICATION.mul_f64(self.slowdown);
        let last = failed.last().filter(|last| *last >= due)?;
        let host = Site::hostname(round.machine);
        let is_told = self.told.iter().any(|told| told.at <= due && told.message.contains(&host));
        (!is_told).then(|| {
            format!("requests failed from {first:.1?} to {last:.1?}, and the webhook had only {:.1?}", self.told)
        })
    }

    fn late_recovery(&self) -> Option<String> {
        match self.recovered.as_ref().map(|recovered| *recovered - self.healed) {
            Ok(took) if took <= RECOVERY.mul_f64(self.slowdown) => None,
            Ok(took) => Some(format!("all was well only {took:.1?} after healing")),
            Err(why) => Some(format!("not well after healing: {why}")),
        }
    }

    fn failed_requests(&self, round: Round) -> Vec<String> {
        let mut alike = BTreeMap::<_, Vec<_>>::new();
        for (request, failure) in self.seen.failures() {
            if !self.may_fail(round, request, failure) {
                alike.entry((request.machine, request.route, failure)).or_default().push(request.began);
            }
        }
        let described = alike.into_iter().map(|((machine, route, failure), times)| {
            let (count, host, first, last) = (times.len(), Site::hostname(machine), times[0], times[times.len() - 1]);
            format!("{count} requests by {route:?} of {host} failed from {first:.1?} to {last:.1?}: {failure:?}")
        });
        described.collect()
    }

    fn may_fail(&self, round: Round, request: &Attempt, failure: &Failure) -> bool {
        let has_recovered = self.recovered.as_ref().is_ok_and(|recovered| request.began >= *recovered);
        let is_affected = request.machine == round.machine && !has_recovered;
        match round.action {
            Action::Kill(Daemon::Ingress) => {
                let was_open = request.began <= self.struck && !matches!(failure, Failure::Connect(_));
                is_affected && request.route == Route::Ingress && was_open
            }
            Action::CutLink | Action::PowerOff | Action::Renumber => {
                is_affected || request.began <= self.struck + FAILOVER.mul_f64(self.slowdown)
            }
            Action::ClosePorts => is_affected && request.route != Route::Name,
            Action::DropByDefault => request.began <= self.struck + FIREWALL.mul_f64(self.slowdown),
            _ => false,
        }
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seen, struck, healed, slowdown, .. } = self;
        write!(f, "struck at {struck:.1?}, healed at {healed:.1?}")?;
        if let Ok(recovered) = self.recovered {
            write!(f, ", well {:.1?} later", recovered - *healed)?;
        }
        let (failed, requests, writes) = (seen.failures().count(), seen.requests.len(), seen.written.len());
        write!(f, "; {failed} of {requests} requests failed")?;
        let last: BTreeMap<_, _> = seen.failures().map(|(request, _)| (request.machine, request.began)).collect();
        for (machine, began) in last {
            write!(f, ", on {} until {began:.1?}", Site::hostname(machine))?;
        }
        if let Some(Told { at, message }) = self.told.iter().find(|told| told.at > *struck) {
            write!(f, "; told at {at:.1?}: {message}")?;
        }
        write!(f, "; {writes} writes; time limits x{slowdown:.1}")
    }
}

#[test]
fn each_broken_invariant_is_reported() {
    let at = Duration::from_secs;
    let request = |began, result| Attempt { route: Route::Name, machine: 0, began: at(began), result: Some(result) };
    let unresolved = Err(Failure::Lookup(std::io::ErrorKind::TimedOut));
    let requests = vec![request(2, unresolved.clone()), request(20, unresolved), request(21, Ok(2))];
    let history = History {
        seen: Observations { requests, health: vec![(at(1), true), (at(21), true)], written: Vec::new() },
        told: Vec::new(),
        struck: at(1),
        healed: at(10),
        recovered: Ok(at(41)),
        build: 3,
        lost: vec!["key".to_owned()],
        errors: Vec::new(),
        slowdown: 1.0,
    };
    let expected = [
        "1 acknowledged writes are lost, like key",
        "build 2 served after build 3",
        "`cluster health` stayed ok while requests failed from 2.0s to 20.0s",
        "all was well only 31.0s after healing",
        "2 requests by Name of node-0 failed from 2.0s to 20.0s: Lookup(TimedOut)",
    ];
    let kill = |daemon, machine| Round { action: Action::Kill(daemon), machine, duration: at(9), deploys: false };
    assert_eq!(violations(kill(Daemon::Manager, 0), &history), expected);
    assert_eq!(violations(kill(Daemon::Agent, 1), &history), expected);
    assert_eq!(violations(kill(Daemon::Agent, 0), &history), expected);
    assert_eq!(violations(Round { action: Action::PowerOff, ..kill(Daemon::Agent, 0) }, &history), expected[..4]);

    let mut history = history;
    history.seen.requests[1].began = at(23);
    for (second, message, is_in_time) in
        [(22, "node-0 is down", true), (23, "node-0 is down", false), (5, "node-1 is down", false)]
    {
        history.told = vec![Told { at: at(second), message: message.to_owned() }];
        assert_eq!(history.untold(kill(Daemon::Agent, 0)).is_none(), is_in_time);
    }
}
