//! Whether and when a failed export is retried, by the sections "Failures" and "Throttling" of the OTLP specification.

use std::time::{Duration, SystemTime};

use http::{HeaderMap, StatusCode, header::RETRY_AFTER};
use prost::Message;
use tonic::Code;
use warren_backoff::Backoff;

/// Delay before the first retry, if the collector asks for none.
const FIRST_DELAY: Duration = Duration::from_secs(1);
/// Delay at which the backoff stops doubling.
pub(crate) const MAX_DELAY: Duration = Duration::from_secs(16);
/// Longest delay that a collector can ask for: one wrong answer must not end the export for good.
const MAX_REQUESTED: Duration = Duration::from_secs(3600);
/// Largest share by which a delay is lengthened, so that the nodes of a cluster do not all retry at once.
const JITTER: f64 = 0.5;

/// What to do after a failed export.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Retry {
    /// Drop its data.
    Never,
    /// Retry it with backoff, and send nothing at all for this long.
    After(Duration),
}

impl Retry {
    /// The collector has not asked for a delay.
    pub(super) const WITH_BACKOFF: Self = Self::After(Duration::ZERO);

    fn after(requested: Option<Duration>) -> Self {
        Self::After(requested.unwrap_or_default().min(MAX_REQUESTED))
    }

    /// Judges an HTTP response that has arrived at `now`.
    pub(super) fn of_http(status: StatusCode, headers: &HeaderMap, now: SystemTime) -> Self {
        match status.as_u16() {
            429 | 502..=504 => Self::after(retry_after(headers, now)),
            _ => Self::Never,
        }
    }

    /// Judges a gRPC status.
    pub(super) fn of_grpc(status: &tonic::Status) -> Self {
        use Code::{Aborted, Cancelled, DataLoss, DeadlineExceeded, OutOfRange, ResourceExhausted, Unavailable};
        let requested = retry_info(status.details());
        match status.code() {
            Aborted | Cancelled | DataLoss | DeadlineExceeded | OutOfRange | Unavailable => Self::after(requested),
            // Without `RetryInfo`, the request may be one that is too large.
            ResourceExhausted if requested.is_some() => Self::after(requested),
            _ => Self::Never,
        }
    }
}

/// Returns the backoff of exports, which doubles up to `max`.
pub(crate) fn backoff_up_to(max: Duration) -> Backoff {
    Backoff::new(FIRST_DELAY, max)
}

/// Returns the delay after another failure, which is at least the `requested` one. `random` is between 0 and 1.
pub(crate) fn next_delay(backoff: &mut Backoff, requested: Duration, random: f64) -> Duration {
    backoff.next_delay_at_least(requested).mul_f64(1.0 + JITTER * random)
}

/// `google.rpc.Status`: the body of an HTTP error, and the details of a gRPC error.
#[derive(Clone, PartialEq, Message)]
pub(super) struct RpcStatus {
    #[prost(string, tag = "2")]
    pub(super) message: String,
    #[prost(message, repeated, tag = "3")]
    details: Vec<prost_types::Any>,
}

/// `google.rpc.RetryInfo`.
#[derive(Clone, Copy, PartialEq, Message)]
struct RetryInfo {
    #[prost(message, optional, tag = "1")]
    retry_delay: Option<prost_types::Duration>,
}

/// Returns the delay of the `RetryInfo` in an encoded status; zero if it has no valid one.
fn retry_info(status: &[u8]) -> Option<Duration> {
    let details = RpcStatus::decode(status).ok()?.details;
    let info = details.iter().find(|detail| detail.type_url.ends_with("/google.rpc.RetryInfo"))?;
    let delay = RetryInfo::decode(&*info.value).ok()?.retry_delay.filter(|delay| delay.seconds >= 0);
    Some(delay.and_then(|delay| delay.try_into().ok()).unwrap_or_default())
}

/// Returns the delay in `Retry-After`.
fn retry_after(headers: &HeaderMap, now: SystemTime) -> Option<Duration> {
    warren_backoff::retry_after(headers.get(RETRY_AFTER)?.to_str().ok()?, now)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Returns a status with a `RetryInfo` behind another detail.
    pub(in crate::otlp) fn with_retry_info(code: Code, seconds: i64) -> tonic::Status {
        let any =
            |name: &str, value| prost_types::Any { type_url: format!("type.googleapis.com/google.rpc.{name}"), value };
        let info = RetryInfo { retry_delay: Some(prost_types::Duration { seconds, nanos: 0 }) };
        let details = vec![any("QuotaFailure", Vec::new()), any("RetryInfo", info.encode_to_vec())];
        tonic::Status::with_details(code, "busy", RpcStatus { message: String::new(), details }.encode_to_vec().into())
    }

    fn after(seconds: u64) -> Retry {
        Retry::After(Duration::from_secs(seconds))
    }

    #[test]
    fn four_http_statuses_are_retried_after_the_requested_time() {
        let judge = |status: u16, value: &str| {
            let headers = HeaderMap::from_iter([(RETRY_AFTER, value.parse().expect("a value"))]);
            Retry::of_http(StatusCode::from_u16(status).expect("a status"), &headers, SystemTime::UNIX_EPOCH)
        };
        let retried: Vec<_> = (300..600).filter(|status| judge(*status, "7") != Retry::Never).collect();
        assert_eq!(retried, [429, 502, 503, 504]);
        let values = ["7", "Thu, 01 Jan 1970 00:00:09 GMT", "0", "-1", "soon", "18446744073709551615"];
        assert_eq!(values.map(|value| judge(503, value)), [7, 9, 0, 0, 0, 3600].map(after));
    }

    #[test]
    fn resource_exhausted_is_retried_only_with_retry_info() {
        let retried = |status: fn(Code) -> tonic::Status| -> Vec<i32> {
            (1..=16).filter(|code| Retry::of_grpc(&status(Code::from_i32(*code))) != Retry::Never).collect()
        };
        assert_eq!(retried(|code| tonic::Status::new(code, "")), [1, 4, 10, 11, 14, 15]);
        assert_eq!(retried(|code| with_retry_info(code, 7)), [1, 4, 8, 10, 11, 14, 15]);
        let judge = |seconds| Retry::of_grpc(&with_retry_info(Code::ResourceExhausted, seconds));
        assert_eq!([7, 0, i64::MIN, i64::MAX].map(judge), [7, 0, 0, 3600].map(after));
    }

    #[test]
    fn delays_double_from_the_requested_one_and_jitter_only_lengthens_them() {
        let delays = |requested, random| {
            let mut backoff = backoff_up_to(MAX_DELAY);
            [(); 6].map(|()| next_delay(&mut backoff, Duration::from_secs(requested), random).as_secs_f64())
        };
        assert_eq!(delays(0, 0.0), [1.0, 2.0, 4.0, 8.0, 16.0, 16.0]);
        assert_eq!(delays(0, 1.0), [1.5, 3.0, 6.0, 12.0, 24.0, 24.0]);
        assert_eq!(delays(5, 0.0), [5.0, 10.0, 16.0, 16.0, 16.0, 16.0]);
        assert_eq!(delays(60, 0.0), [60.0; 6]);
    }
}
