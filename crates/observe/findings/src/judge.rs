//! The one judge of "failing" and "slow" (ADR 76). Its limits are in [`warren_measurements::limits`].
//!
//! [`judge`] takes one signal, and answers three questions:
//!
//! 1. **Is it failing or slow, and since when?** Each step of two seconds is marked with its failed operations, or as
//!    slow. The onset is where the marks stop looking usual, read backwards from now. So the minutes before an outage do
//!    not dilute it, and it ends a few good operations after the last bad one.
//! 2. **By how much?** The [`figures`] are those from the onset to the last bad step.
//! 3. **How bad is that?** [`severity`] depends on the figures, and on who sees the operations.
//!
//! A signal is compared with its usual value. Without one, it is compared with a healthy signal that never fails and takes
//! less than a second. That also finds *chronic* faults, which have become usual; [`current_fault`] tries both.
//!
//! For example, a site gets 16 requests a step, and usually none fails. After a step with 5 failures and two with 16,
//! the onset is the first of these steps, the share is 100 % (the first step was partly healthy, so it is left out), and
//! the severity is critical.

pub(crate) mod figures;

use warren_measurements::limits::{
    ALWAYS_SLOW, BEYOND_CHANCE, LASTING, MOST, NOTICEABLE_DELAY, NOTICEABLE_SHARE, SEVERAL, UNUSUAL_FACTOR,
};
use warren_proto::v1::Severity;

use crate::{
    clock::{Moment, ROUND, Seconds},
    fault::{Fault, FaultKind},
    signals::{Departure, Mark, Track, Usual, find_departure, slow_from, unusual_from},
};

/// The operations per second below which a service only gets probes and scrapes: one every 5 s.
const TRICKLE: f32 = 0.2;

/// The factor by which traffic must exceed such a trickle to be other traffic. Probes keep their rate, so any large
/// factor would do.
const AWAKENING: f32 = 10.0;

/// The seconds over which that traffic is measured: enough to hold several probes.
const RATE_WINDOW: Seconds = 2 * ROUND;

/// The most operations that one step counts as, when it is slow. One pause makes all operations of a step slow, so they
/// say little more than one. With 4, two good steps end a delay.
const MAX_STEP_WEIGHT: f32 = 4.0;

/// The number of slow steps that make a delay if nodes report only once a round, and so make few steps.
const MIN_LONG_STEPS: u32 = 2;

/// Who sees the operations of a signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Vantage {
    /// The ingress, and so the users.
    Ingress,
    /// The ingress, for the requests of one route.
    Route,
    /// The service that serves them, to any client.
    Server,
    /// The service that sends them to a peer.
    Client,
}

/// Returns the fault of a signal, if it is failing or slow in comparison to `usual`.
pub(crate) fn judge(track: &Track, usual: Option<Usual>, vantage: Vantage, moment: Moment) -> Option<Fault> {
    let failing = failing_since(track, usual, moment);
    let slow = slow_since(track, usual, moment);
    let departure = failing.or(slow)?;
    let counts = figures::during(track, departure);

    // A few long polls may have raised the mean since the onset. If the figure to be shown is not slow, neither is the
    // signal.
    let is_slow = slow.is_some() && counts.mean() > slow_limit(track, usual, moment);
    let kind = match failing {
        Some(_) if is_of_rejections(track, departure) => FaultKind::Rejecting,
        Some(_) => FaultKind::Failing,
        None if is_slow => FaultKind::Slow,
        None => return None,
    };

    let mut fault = Fault {
        kind,
        is_slow,
        departure,
        counts,
        failures: track.since(departure.onset).failed,
        usual_mean: usual.map(|usual| usual.mean),
        is_chronic: usual.is_none() && track.usual.is_some(),
        is_noticeable: false,
        severity: Severity::Unspecified,
    };
    fault.is_noticeable = is_noticeable(&fault, usual);
    fault.severity = severity(&fault, vantage);
    Some(fault)
}

/// Returns the fault by which a signal has left the usual, or else its chronic one, or the worse of the two.
pub(crate) fn current_fault(track: &Track, vantage: Vantage, moment: Moment) -> Option<Fault> {
    let changed = judge(track, track.usual, vantage, moment);
    if track.usual.is_none() || changed.is_some_and(|fault| fault.is_noticeable) {
        return changed;
    }
    let chronic = judge(track, None, vantage, moment);
    match (changed, chronic) {
        (Some(changed), Some(chronic)) if chronic.severity > changed.severity => Some(chronic),
        _ => changed.or(chronic),
    }
}

/// Returns the latest fault of a signal that has none now.
pub(crate) fn ended_fault(track: &Track, vantage: Vantage, moment: Moment) -> Option<Fault> {
    // A track remembers what was judged in the last round. A short burst of failures may have come and gone since.
    let unremembered = moment.now.saturating_sub(ROUND + moment.interval)..;
    let last_failure = track.steps(unremembered).rfind(|(_, counts)| counts.failed > 0.0);
    let burst = last_failure.and_then(|(at, _)| judge(track, track.usual, vantage, Moment { now: at, ..moment }));
    burst.or(track.last_fault.as_deref().copied())
}

/// Whether users notice a change from the usual.
fn is_noticeable(fault: &Fault, usual: Option<Usual>) -> bool {
    if fault.is_chronic {
        return false;
    }
    let rise = fault.counts.failed_share() - usual.unwrap_or_default().failed_share;
    let fails_noticeably = match fault.kind {
        FaultKind::Failing => rise >= MOST || (rise >= NOTICEABLE_SHARE && fault.failures >= BEYOND_CHANCE),
        // A crawler that comes as visitors leave could explain a smaller share.
        FaultKind::Rejecting => rise >= MOST,
        FaultKind::Slow => false,
    };
    let is_delayed = |usual: Usual| fault.counts.mean() >= usual.mean + NOTICEABLE_DELAY;
    fails_noticeably || (fault.is_slow && usual.is_some_and(is_delayed))
}

/// Says how bad a fault is: as bad as its failures or its delay, whichever is worse.
fn severity(fault: &Fault, vantage: Vantage) -> Severity {
    let share = fault.counts.failed_share();
    let has_lasted = fault.departure.lasts(LASTING);

    // A client may do without a peer. If it cannot, its own requests have a fault too, which says how bad it is.
    if vantage == Vantage::Client {
        return if fault.fails() && share >= MOST { Severity::Warning } else { Severity::Info };
    }

    // A service has many routes, each with few requests that scatter widely. So one must be far off, and stay so.
    if vantage == Vantage::Route {
        let delay = fault.counts.mean() - fault.usual_mean.unwrap_or(f32::INFINITY);
        let is_far_off = if fault.fails() { fault.failures >= BEYOND_CHANCE } else { delay >= ALWAYS_SLOW };
        return if fault.is_noticeable && is_far_off && has_lasted { Severity::Warning } else { Severity::Info };
    }

    let of_failures = match fault.kind {
        FaultKind::Failing if share >= MOST => Severity::Critical,
        // Behind the ingress, clients may retry, or expect some errors. Users at the ingress get them all.
        FaultKind::Failing if vantage == Vantage::Ingress && fault.is_noticeable => Severity::Critical,
        FaultKind::Failing if share >= NOTICEABLE_SHARE => Severity::Warning,
        FaultKind::Rejecting if fault.is_noticeable && has_lasted => Severity::Critical,
        FaultKind::Rejecting if fault.is_noticeable => Severity::Warning,
        FaultKind::Failing | FaultKind::Rejecting | FaultKind::Slow => Severity::Info,
    };
    let of_delay = if fault.is_markedly_slow() && has_lasted { Severity::Warning } else { Severity::Info };
    of_failures.max(of_delay)
}

/// Whether the failures of a departure are rejections, without a noticeable share of other failures.
fn is_of_rejections(track: &Track, departure: Departure) -> bool {
    let counts = track.since(departure.onset);
    let others = counts.failed_share() - counts.rejected_share() - track.usual.unwrap_or_default().failed_share;
    track.rejects(counts) && others < NOTICEABLE_SHARE
}

/// Returns since when more operations fail than is `usual`, if they still do.
pub(crate) fn failing_since(track: &Track, usual: Option<Usual>, moment: Moment) -> Option<Departure> {
    failures_since(track, usual, moment, unusual_from)
}

/// Like [`failing_since`], for any share that has doubled. A page makes dozens of calls, and fails if one of them does.
pub(crate) fn failing_at_times_since(track: &Track, usual: Option<Usual>, moment: Moment) -> Option<Departure> {
    failures_since(track, usual, moment, |usual_share| UNUSUAL_FACTOR * usual_share)
}

fn failures_since(track: &Track, usual: Option<Usual>, moment: Moment, limit: fn(f32) -> f32) -> Option<Departure> {
    let usual_share = usual.unwrap_or_default().failed_share;
    let marks =
        track.steps(..).rev().map(|(at, counts)| Mark { at, bad: counts.failed, all: counts.all.max(counts.failed) });
    // One step is enough: no pause of the machine turns a success into an error.
    let departure = find_departure(marks, usual_share, 1, moment)?;

    let is_unusual = track.since(departure.onset).failed_share() >= limit(usual_share);
    is_unusual.then(|| track.dated(departure, moment.now))
}

/// Returns since when operations take longer than is `usual`, if they still do.
pub(crate) fn slow_since(track: &Track, usual: Option<Usual>, moment: Moment) -> Option<Departure> {
    let limit = slow_limit(track, usual, moment);
    let marks = track.steps(..).rev().filter(|(_, counts)| counts.timed > 0.0).map(|(at, counts)| {
        let weight = counts.timed.min(MAX_STEP_WEIGHT);
        Mark { at, bad: if counts.mean() > limit { weight } else { 0.0 }, all: weight }
    });
    let min_steps = if moment.interval < ROUND { SEVERAL } else { MIN_LONG_STEPS };
    let departure = find_departure(marks, 0.0, min_steps, moment)?;

    let is_slow = track.since(departure.onset).mean() > limit && !track.may_be_idle(usual, departure.onset, moment.now);
    is_slow.then(|| track.dated(departure, moment.now))
}

/// Returns the mean time in seconds above which a signal is slow.
fn slow_limit(track: &Track, usual: Option<Usual>, moment: Moment) -> f32 {
    let Some(usual) = usual else { return ALWAYS_SLOW };

    // The few probes of a night say nothing about the pages of the morning.
    let rate = || track.since(moment.now.saturating_sub(RATE_WINDOW)).all / RATE_WINDOW as f32;
    let is_other_traffic = usual.rate < TRICKLE && rate() >= AWAKENING * usual.rate;
    if is_other_traffic { ALWAYS_SLOW } else { slow_from(usual) }
}
