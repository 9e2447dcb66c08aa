//! Decides when certificates are renewed: when the ACME server suggests it (RFC 9773), otherwise after two thirds of
//! their lifetime.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use ring::digest::{SHA256, digest};
use warren_backoff::Backoff;
use warren_certificate::Certificate;

use crate::clock::Timestamp;

/// Delay after a failure; doubles with each further one. Let's Encrypt allows five failures per host and hour.
pub(super) const FIRST_RETRY: Duration = Duration::from_secs(15 * 60);
const MAX_RETRY: Duration = Duration::from_secs(24 * 3600);
/// Longest delay that a server can ask for. Let's Encrypt counts certificates over a week.
const MAX_REQUESTED: Duration = Duration::from_secs(7 * 24 * 3600);
/// Shortest and longest interval between requests for the same suggestion, whatever the server says (RFC 9773, section
/// 4.3.2).
const INTERVALS: Range<Duration> = Duration::from_secs(60)..Duration::from_secs(24 * 3600);
/// Interval if the server does not answer, or makes no suggestions.
const UNANSWERED: Duration = Duration::from_secs(3600);

/// When the server suggests to renew a certificate.
#[derive(Clone, Copy, Debug, Default)]
struct Suggestion {
    renew_at: Option<Timestamp>,
    ask_again_at: Timestamp,
}

/// The server's suggestions, by the identifiers of the certificates. They are not stored: another leader asks for them
/// again, and computes the same times.
#[derive(Debug, Default)]
pub(super) struct Suggestions(BTreeMap<String, Suggestion>);

impl Suggestions {
    /// `certificates` must contain every current certificate. Removes from it those for which the server must not be
    /// asked yet. For the others, the next request is due in an hour, unless [`Self::record`] changes that.
    pub(super) fn start_requests<T>(&mut self, certificates: &mut BTreeMap<String, T>, now: Timestamp) {
        self.0.retain(|id, _| certificates.contains_key(id));
        certificates.retain(|id, _| {
            let known = self.0.entry(id.clone()).or_default();
            let is_due = known.ask_again_at <= now;
            if is_due {
                known.ask_again_at = now.after(UNANSWERED);
            }
            is_due
        });
    }

    /// Stores the period in which the server suggests to renew a certificate, and after which time it wants to be asked
    /// again.
    pub(super) fn record(&mut self, id: &str, period: &Range<Timestamp>, retry_after: Duration, now: Timestamp) {
        let ask_again_at = now.after(retry_after.clamp(INTERVALS.start, INTERVALS.end));
        self.0.insert(id.to_owned(), Suggestion { renew_at: time_in(period, id), ask_again_at });
    }

    /// Returns when to renew a certificate, if the server has made a suggestion.
    pub(super) fn renew_at(&self, id: &str) -> Option<Timestamp> {
        self.0.get(id)?.renew_at
    }
}

/// Returns a time in the period, or `None` if the period is empty. Certificates are spread evenly over it. The time
/// depends only on the certificate and the period, so that it stays the same when another manager becomes the leader.
fn time_in(period: &Range<Timestamp>, id: &str) -> Option<Timestamp> {
    let length = period.end.0.checked_sub(period.start.0).filter(|length| *length > 0)?;
    let hash = digest(&SHA256, id.as_bytes());
    let (first, _) = hash.as_ref().split_first_chunk()?;
    let offset = (u128::from(length) * u128::from(u64::from_be_bytes(*first))) >> 64;
    Some(Timestamp(period.start.0 + u64::try_from(offset).ok()?))
}

/// Returns a time given in seconds since 1970.
pub(super) fn time(seconds: i64) -> Timestamp {
    Timestamp(u64::try_from(seconds).unwrap_or(0).saturating_mul(1000))
}

/// Returns when a certificate is renewed. A suggestion after its expiry is ignored.
pub(super) fn due_at(certificate: &Certificate, suggested: Option<Timestamp>) -> Timestamp {
    let (from, until) = (certificate.not_before, certificate.not_after);
    suggested.filter(|at| *at < time(until)).unwrap_or_else(|| time(from + (until - from) / 3 * 2))
}

/// Returns the delay after this number of consecutive failures. It is at most a quarter of the time until the current
/// certificate expires: one that is valid for only a few days would otherwise expire after a few failures.
pub(super) fn delay(failures: u32, current: Option<&Certificate>, now: Timestamp) -> Duration {
    let delay = Backoff::new(FIRST_RETRY, MAX_RETRY).after_failures(failures);
    let left = current.map(|certificate| time(certificate.not_after).since(now)).filter(|left| !left.is_zero());
    left.map_or(delay, |left| delay.min((left / 4).max(FIRST_RETRY)))
}

/// Returns when to request a certificate again: after `delay`, but not before the time until which the server asked to
/// wait.
pub(super) fn retry_at(delay: Duration, requested: Option<Timestamp>, now: Timestamp) -> Timestamp {
    now.after(delay).max(requested.unwrap_or_default().min(now.after(MAX_REQUESTED)))
}

/// Ends a wait when the current certificate becomes due: the backoff of one host must not delay the renewal for others.
pub(super) fn until_due(retry_at: Timestamp, current: Option<&Certificate>, now: Timestamp) -> Timestamp {
    let due = current.map(|current| due_at(current, None)).filter(|due| *due > now);
    due.map_or(retry_at, |due| due.min(retry_at))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    const HOUR: u64 = 3600 * 1000;
    const DAY: u64 = 24 * HOUR;

    /// Returns a certificate for `a.example` that is valid for `days` from the day 1000.
    pub(in crate::acme) fn certificate(days: u64) -> Certificate {
        let from = Timestamp(1000 * DAY);
        let mut parameters = rcgen::CertificateParams::new(vec!["a.example".to_owned()]).expect("a name");
        parameters.not_before = from.to_system().into();
        parameters.not_after = Timestamp(from.0 + days * DAY).to_system().into();
        let key = rcgen::KeyPair::generate().expect("a key");
        let pem = parameters.self_signed(&key).expect("signed").pem() + &key.serialize_pem();
        Certificate::read(pem.as_bytes()).expect("it is whole")
    }

    #[test]
    fn without_a_valid_suggestion_two_thirds_of_the_lifetime_count() {
        for (days, due) in [(90, 1060), (6, 1004)] {
            let certificate = certificate(days);
            assert_eq!(due_at(&certificate, None), Timestamp(due * DAY));
            assert_eq!(due_at(&certificate, Some(Timestamp((1000 + days) * DAY))), Timestamp(due * DAY));
            let now = Timestamp(1001 * DAY);
            assert_eq!(due_at(&certificate, Some(now)), now);
            let revoked = Timestamp(999 * DAY);
            assert_eq!(due_at(&certificate, Some(revoked)), revoked);
        }
    }

    #[test]
    fn the_suggested_time_is_spread_over_the_period_and_stable() {
        let period = Timestamp(10 * DAY)..Timestamp(12 * DAY);
        let times: Vec<_> = (0..100).map(|id| time_in(&period, &format!("authority.{id}")).expect("valid")).collect();
        assert!(times.iter().all(|time| period.contains(time)));
        let early = times.iter().filter(|time| time.0 < 11 * DAY).count();
        assert!((30..70).contains(&early), "{early}");
        assert_eq!(time_in(&period, "authority.7"), Some(times[7]));
        assert_eq!(time_in(&(period.start..period.start), "authority.7"), None);
        assert_eq!(time_in(&(period.end..period.start), "authority.7"), None);
    }

    #[test]
    fn the_server_is_asked_again_when_it_wants_to() {
        let mut suggestions = Suggestions::default();
        let asked = |suggestions: &mut Suggestions, ids: &[&str], hour: u64| {
            let mut certificates: BTreeMap<_, _> = ids.iter().map(|id| ((*id).to_owned(), ())).collect();
            suggestions.start_requests(&mut certificates, Timestamp(hour * HOUR));
            certificates.into_keys().collect::<Vec<_>>()
        };
        let period = Timestamp(50 * HOUR)..Timestamp(60 * HOUR);
        assert_eq!(asked(&mut suggestions, &["one", "two"], 1), ["one", "two"]);
        suggestions.record("one", &period, Duration::from_secs(6 * 3600), Timestamp(HOUR));
        assert!(suggestions.renew_at("one").is_some_and(|at| period.contains(&at)));
        assert_eq!(suggestions.renew_at("two"), None);
        // There was no answer for the second one.
        assert_eq!(asked(&mut suggestions, &["one", "two"], 2), ["two"]);
        assert_eq!(asked(&mut suggestions, &["one", "two"], 7), ["one", "two"]);
        assert!(suggestions.renew_at("one").is_some(), "the last suggestion counts until there is another one");
        // At most a day.
        suggestions.record("one", &period, Duration::from_secs(100 * 3600), Timestamp(7 * HOUR));
        assert_eq!(asked(&mut suggestions, &["one"], 30), [""; 0]);
        assert_eq!(asked(&mut suggestions, &["one"], 31), ["one"]);
        assert_eq!(asked(&mut suggestions, &[], 32), [""; 0]);
        assert_eq!(suggestions.renew_at("one"), None);
    }

    #[test]
    fn a_rate_limit_delays_the_next_attempt() {
        let delay = Duration::from_secs(3600);
        let next =
            |requested: Option<u64>| retry_at(delay, requested.map(|hour| Timestamp(hour * HOUR)), Timestamp(HOUR));
        assert_eq!([None, Some(0), Some(2), Some(30)].map(next), [2, 2, 2, 30].map(|hour| Timestamp(hour * HOUR)));
        assert_eq!(next(Some(1_000_000)), Timestamp(HOUR + 7 * DAY));
    }

    #[test]
    fn the_backoff_of_one_host_ends_when_the_others_are_due() {
        let certificate = certificate(6);
        let next =
            |retry: u64, now: u64| until_due(Timestamp(retry * DAY), Some(&certificate), Timestamp(now * DAY)).0 / DAY;
        assert_eq!([next(1002, 1001), next(1008, 1001), next(1008, 1004)], [1002, 1004, 1008]);
    }

    #[test]
    fn a_short_lived_certificate_does_not_expire_between_two_attempts() {
        let minutes = |failures, certificate: Option<&Certificate>, now| {
            delay(failures, certificate, Timestamp(now)).as_secs() / 60
        };
        assert_eq!([1, 2, 3, 7, 8, 100].map(|failures| minutes(failures, None, 0)), [15, 30, 60, 960, 1440, 1440]);
        let certificate = certificate(6);
        assert_eq!(minutes(8, Some(&certificate), 1004 * DAY), 12 * 60);
        assert_eq!(minutes(8, Some(&certificate), 1006 * DAY - HOUR / 2), 15);
        assert_eq!(minutes(8, Some(&certificate), 1007 * DAY), 1440);
    }
}
