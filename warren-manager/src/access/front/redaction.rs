//! Rewrites the responses to viewers. Handlers answer all operators alike, so none can forget to hide a value.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use futures::StreamExt as _;
use http::Response;
use http_body::{Body as _, Frame};
use http_body_util::{BodyStream, StreamBody};
use tonic::{Status, body::Body};
use warren_proto::redaction::Redactor;

/// Length of what precedes each gRPC message: a flag for compression, and the message's length.
const PREFIX: usize = 5;

/// Passes each message of a response through `redact`. A message that cannot be decoded fails the call.
pub(super) fn redacted(redact: Redactor, response: Response<Body>) -> Response<Body> {
    if response.body().is_end_stream() {
        return response;
    }
    let mut pending = BytesMut::new();
    let rewrite = move |frame: Result<Frame<Bytes>, Status>| match frame?.into_data() {
        Ok(data) => {
            pending.put(data);
            let rewritten = take_messages(&mut pending, redact);
            rewritten.map(Frame::data).ok_or_else(|| Status::internal("the response cannot be redacted"))
        }
        Err(trailers) => Ok(trailers),
    };
    response.map(|body| Body::new(StreamBody::new(BodyStream::new(body).map(rewrite))))
}

/// Removes the complete messages from `pending`, and returns them redacted; `None` if one is compressed or invalid.
fn take_messages(pending: &mut BytesMut, redact: Redactor) -> Option<Bytes> {
    let mut rewritten = BytesMut::new();
    while let Some(&[compressed, a, b, c, d]) = pending.first_chunk::<PREFIX>() {
        if compressed != 0 {
            return None;
        }
        let end = PREFIX + u32::from_be_bytes([a, b, c, d]) as usize;
        let Some(message) = pending.get(PREFIX..end) else { break };
        let message = redact(message).ok()?;
        rewritten.put_u8(0);
        rewritten.put_u32(message.len().try_into().ok()?);
        rewritten.put_slice(&message);
        pending.advance(end);
    }
    Some(rewritten.freeze())
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use warren_proto::{Method, redaction::HIDDEN, v1};

    use super::*;

    fn redactor() -> Redactor {
        Method::of("/warren.v1.Secrets/GetSecretByName").and_then(|method| method.redact).expect("configs have values")
    }

    fn framed(value: &str) -> Vec<u8> {
        let secret = Some(v1::Secret { data: value.into(), ..Default::default() });
        let message = v1::GetSecretByNameResponse { secret }.encode_to_vec();
        [vec![0, 0, 0, 0, message.len().try_into().expect("short")], message].concat()
    }

    #[test]
    fn messages_are_redacted_however_frames_divide_them() {
        let stream = ["hunter2", "", "correct horse"].map(framed).concat();
        for size in 1..=stream.len() {
            let mut pending = BytesMut::new();
            let rewritten = stream.chunks(size).flat_map(|chunk| {
                pending.put_slice(chunk);
                take_messages(&mut pending, redactor()).expect("valid")
            });
            assert_eq!(rewritten.collect::<Vec<_>>(), [HIDDEN, "", HIDDEN].map(framed).concat(), "{size}");
        }
    }

    #[test]
    fn compressed_and_invalid_messages_are_not_passed_on() {
        for stream in [&[1, 0, 0, 0, 0][..], &[0, 0, 0, 0, 1, 0xff]] {
            assert_eq!(take_messages(&mut BytesMut::from(stream), redactor()), None);
        }
    }
}
