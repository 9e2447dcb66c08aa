//! W3C trace context (<https://www.w3.org/TR/trace-context/>). It correlates the access log and spans of the ingress
//! with the containers' own logs and traces.

use std::io::Write as _;

use http::{HeaderMap, HeaderName, HeaderValue};

const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");
const TRACESTATE: HeaderName = HeaderName::from_static("tracestate");
/// Length of a `traceparent` of version 00.
const LENGTH: usize = 55;
/// Flags of a trace: whether its spans are recorded, and whether its ID is random.
const SAMPLED: u8 = 1;
const RANDOM: u8 = 2;

/// IDs of a request's span.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SpanIds {
    pub(crate) trace: u128,
    /// The client's span; `None` if the trace begins here.
    pub(crate) parent: Option<u64>,
    pub(crate) own: u64,
}

/// Returns the trace ID, the span ID and the flags of a `traceparent`; `None` if it is invalid.
fn fields(traceparent: &str) -> Option<[&str; 3]> {
    let is_hex = |text: &str, length: usize| {
        text.len() == length && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    };
    let is_id = |text: &str, length: usize| is_hex(text, length) && text.bytes().any(|byte| byte != b'0');
    let mut fields = traceparent.split('-');
    let [version, trace, parent, flags] = [fields.next()?, fields.next()?, fields.next()?, fields.next()?];
    // Later versions may have more fields.
    let is_complete = version != "00" || fields.next().is_none();
    let is_valid = is_hex(version, 2) && version != "ff" && is_id(trace, 32) && is_id(parent, 16) && is_hex(flags, 2);
    (is_valid && is_complete).then_some([trace, parent, flags])
}

/// Returns the fields of a request's only `traceparent`; `None` if it is invalid.
fn known(headers: &HeaderMap) -> Option<[&str; 3]> {
    let mut values = headers.get_all(TRACEPARENT).iter();
    let value = values.next()?;
    if values.next().is_some() { None } else { fields(value.to_str().ok()?) }
}

/// Returns the trace ID of a request; `None` without a valid `traceparent`.
pub(crate) fn id(headers: &HeaderMap) -> Option<&str> {
    known(headers).map(|[trace, ..]| trace)
}

/// Begins a trace, unless the request already belongs to one. `share` is the share of new traces that are sampled;
/// `None` if no spans are exported. If the trace is sampled, the container gets the ID of a new span as its parent.
/// Returns the IDs of this span.
pub(crate) fn begin(headers: &mut HeaderMap, share: Option<f64>) -> Option<SpanIds> {
    let known = known(headers).and_then(|[trace, parent, flags]| {
        let (trace, parent) = (u128::from_str_radix(trace, 16).ok()?, u64::from_str_radix(parent, 16).ok()?);
        Some((trace, parent, u8::from_str_radix(flags, 16).ok()?))
    });
    if known.is_none() && share.is_none_or(|share| share <= 0.0) {
        // Sends no `traceparent`, so that the container decides whether to sample: with one that is marked as not
        // sampled, it would record no traces.
        headers.remove(TRACEPARENT);
        headers.remove(TRACESTATE);
        return None;
    }
    let is_sampled = share.is_some_and(|share| match known {
        Some((.., flags)) => flags & SAMPLED != 0,
        None => rand::random::<f64>() < share,
    });
    if known.is_some() && !is_sampled {
        return None;
    }
    let (trace, parent, flags) = match known {
        Some((trace, parent, flags)) => (trace, Some(parent), flags & (SAMPLED | RANDOM)),
        None => {
            // It describes the trace of the invalid `traceparent`.
            headers.remove(TRACESTATE);
            (rand::random_range(1..=u128::MAX), None, u8::from(is_sampled))
        }
    };
    let own = rand::random_range(1..=u64::MAX);
    let mut text = [0_u8; LENGTH];
    // The text has exactly this length: writing cannot fail.
    if write!(&mut text[..], "00-{trace:032x}-{own:016x}-{flags:02x}").is_ok()
        && let Ok(value) = HeaderValue::from_bytes(&text)
    {
        headers.insert(TRACEPARENT, value);
    }
    is_sampled.then_some(SpanIds { trace, parent, own })
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";

    /// Returns headers with a `traceparent` for each line.
    fn headers(traceparents: &str) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for value in traceparents.lines() {
            headers.append(TRACEPARENT, HeaderValue::from_str(value).expect("valid"));
        }
        headers.insert(TRACESTATE, HeaderValue::from_static("a=1"));
        headers
    }

    #[test]
    fn a_valid_trace_is_continued() {
        for (version, rest) in [("00", ""), ("01", ""), ("01", "-more")] {
            let before = headers(&format!("{version}-{TRACE}-b7ad6b7169203331-01{rest}"));
            let mut after = before.clone();
            assert_eq!(begin(&mut after, None), None);
            assert_eq!(after, before);
            assert_eq!(id(&after), Some(TRACE));
        }
    }

    #[test]
    fn sampled_requests_get_a_span() {
        // Begins the trace of a request, and returns the IDs and the new `traceparent`.
        let begun = |traceparent: &str, share| {
            let mut headers = headers(traceparent);
            let ids = begin(&mut headers, Some(share));
            (ids, headers[TRACEPARENT].to_str().expect("text").to_owned())
        };
        let known = |flags: &str| format!("00-{TRACE}-b7ad6b7169203331-{flags}");
        for (flags, forwarded) in [("01", "01"), ("03", "03"), ("ff", "03")] {
            let (ids, traceparent) = begun(&known(flags), 0.0);
            let ids = ids.expect("it is sampled");
            assert_eq!(traceparent, format!("00-{TRACE}-{:016x}-{forwarded}", ids.own));
            assert_eq!(ids.parent, Some(0xb7ad_6b71_6920_3331));
        }
        assert_eq!(begun(&known("00"), 1.0), (None, known("00")), "the client has decided");
        let (ids, traceparent) = begun("", 1.0);
        let ids = ids.expect("it is sampled");
        assert_eq!(traceparent, format!("00-{:032x}-{:016x}-01", ids.trace, ids.own));
        assert_eq!(ids.parent, None);
    }

    #[test]
    fn an_invalid_trace_is_replaced() {
        let valid = format!("00-{TRACE}-b7ad6b7169203331-01");
        for invalid in [
            String::new(),
            format!("{valid}\n{valid}"),
            valid.to_uppercase(),
            valid.replace("00-", "ff-"),
            valid.replace(TRACE, &"0".repeat(32)),
            valid.replace("b7ad6b7169203331", &"0".repeat(16)),
            valid[..53].to_owned(),
            format!("{valid}-more"),
        ] {
            // The sampling rate is so low that this trace is not sampled.
            let mut after = headers(&invalid);
            assert_eq!(begin(&mut after, Some(f64::MIN_POSITIVE)), None);
            assert!(id(&after).is_some_and(|id| id != TRACE), "{invalid:?}: {after:?}");
            assert!(after[TRACEPARENT].as_bytes().ends_with(b"-00") && !after.contains_key(TRACESTATE));
            for share in [None, Some(0.0)] {
                let mut after = headers(&invalid);
                assert_eq!(begin(&mut after, share), None);
                assert!(after.is_empty(), "the container decides whether to sample: {after:?}");
            }
        }
    }
}
