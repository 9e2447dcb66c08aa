//! Compression of responses (RFC 9110, section 12.5.3).

use std::{
    io::{self, Write},
    pin::Pin,
    task::{Context, Poll},
};

use brotli::CompressorWriter;
use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use http::{
    HeaderMap, HeaderName, HeaderValue, Response, StatusCode,
    header::{ACCEPT_RANGES, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, ETAG, VARY},
};
use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Frame};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::{
    body::{Body, BodyError},
    headers::{CHECKSUMS, has_word},
};

/// Minimum length of a body in bytes.
const MIN_LENGTH: u64 = 1 << 10;
/// Levels that are fast enough to compress while a response is forwarded.
const GZIP_LEVEL: u32 = 4;
const ZSTD_LEVEL: i32 = 1;
const BROTLI_LEVEL: u32 = 3;
/// Binary logarithm of Brotli's window in bytes. With a larger one, an encoder would need more than 1 MiB.
const BROTLI_WINDOW: u32 = 16;
/// Size of the buffer between Brotli and its output, in bytes.
const BUFFER: usize = 4 << 10;
/// Maximum number of responses that are compressed at the same time. Each needs up to 1 MiB of memory, for as long as
/// the client takes to read it. Further responses are not compressed.
const MAX_RESPONSES: usize = 512;
static RESPONSES: Semaphore = Semaphore::const_new(MAX_RESPONSES);

/// An encoder that writes to a buffer.
trait Encoder: Write + Send + Sync {
    fn output(&mut self) -> &mut Vec<u8>;
    /// Ends the stream, and returns the rest of the output.
    fn end(self: Box<Self>) -> io::Result<Vec<u8>>;
}

impl Encoder for GzEncoder<Vec<u8>> {
    fn output(&mut self) -> &mut Vec<u8> {
        self.get_mut()
    }

    fn end(self: Box<Self>) -> io::Result<Vec<u8>> {
        self.finish()
    }
}

impl Encoder for zstd::Encoder<'static, Vec<u8>> {
    fn output(&mut self) -> &mut Vec<u8> {
        self.get_mut()
    }

    fn end(self: Box<Self>) -> io::Result<Vec<u8>> {
        self.finish()
    }
}

impl Encoder for CompressorWriter<Vec<u8>> {
    fn output(&mut self) -> &mut Vec<u8> {
        self.get_mut()
    }

    fn end(self: Box<Self>) -> io::Result<Vec<u8>> {
        Ok(self.into_inner())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Coding {
    Gzip,
    Brotli,
    Zstd,
}

impl Coding {
    /// Returns the coding that the client prefers by its `Accept-Encoding`; `None` if it prefers none. Among equals,
    /// this is zstd, which is the fastest, then Brotli, which compresses better than gzip.
    fn preferred(accepted: &str) -> Option<Self> {
        let weight = |wanted: &str| {
            accepted.split(',').find_map(|entry| {
                let (name, weight) = entry.split_once(';').unwrap_or((entry, "q=1"));
                let weight = weight.trim().strip_prefix(['q', 'Q']).and_then(|weight| weight.strip_prefix('='));
                let weight = weight.and_then(|weight| weight.parse::<f32>().ok()).unwrap_or(0.0);
                name.trim().eq_ignore_ascii_case(wanted).then_some(weight)
            })
        };
        let codings = [
            (weight("gzip").or_else(|| weight("*")).unwrap_or(0.0), Self::Gzip),
            (weight("br").unwrap_or(0.0), Self::Brotli),
            (weight("zstd").unwrap_or(0.0), Self::Zstd),
        ];
        // The last one among equals.
        let (best, coding) = codings.into_iter().max_by(|(one, _), (other, _)| one.total_cmp(other))?;
        (best > 0.0 && best >= weight("identity").unwrap_or(0.0)).then_some(coding)
    }

    fn name(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Brotli => "br",
            Self::Zstd => "zstd",
        }
    }

    fn encoder(self) -> io::Result<Box<dyn Encoder>> {
        match self {
            Self::Gzip => Ok(Box::new(GzEncoder::new(Vec::new(), Compression::new(GZIP_LEVEL)))),
            Self::Brotli => Ok(Box::new(CompressorWriter::new(Vec::new(), BUFFER, BROTLI_LEVEL, BROTLI_WINDOW))),
            Self::Zstd => Ok(Box::new(zstd::Encoder::new(Vec::new(), ZSTD_LEVEL)?)),
        }
    }
}

/// Whether bodies of this type become shorter, and may be delayed until the encoder has a whole block.
fn is_compressible_type(content: &str) -> bool {
    let kind = content.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    if kind == "text/event-stream" || kind.starts_with("application/grpc") {
        return false;
    }
    // The format of `image/svg+xml` is XML.
    let format = kind.rsplit(['/', '+', '-']).next().unwrap_or_default();
    kind.starts_with("text/") || ["javascript", "json", "wasm", "xml"].contains(&format)
}

/// Returns the length of a response's body in bytes, if it is known; for `HEAD`, the one that it has for `GET`.
fn length(response: &Response<Body>, is_head: bool) -> Option<u64> {
    if is_head {
        response.headers().get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
    } else {
        response.body().size_hint().exact()
    }
}

fn has_compressible_type(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).and_then(|content| content.to_str().ok()).is_some_and(is_compressible_type)
}

fn is_compressible(response: &Response<Body>, is_head: bool) -> bool {
    let headers = response.headers();
    ![101, 204, 206, 304].contains(&response.status().as_u16())
        && !headers.contains_key(CONTENT_ENCODING)
        && !headers.contains_key(CONTENT_RANGE)
        && !has_word(headers, &CACHE_CONTROL, "no-transform")
        // With this header, applications ask nginx to pass on each part as it is.
        && !has_word(headers, &HeaderName::from_static("x-accel-buffering"), "no")
        && length(response, is_head).map_or(!is_head, |length| length >= MIN_LENGTH)
        && has_compressible_type(headers)
        // They would be wrong after compression.
        && !CHECKSUMS.iter().any(|name| headers.contains_key(*name))
}

/// Returns the weak form of a strong `ETag`.
fn weak_tag(headers: &HeaderMap) -> Option<HeaderValue> {
    let tag = headers.get(ETAG).map(HeaderValue::as_bytes).filter(|tag| !tag.starts_with(b"W/"))?;
    HeaderValue::from_bytes(&[&b"W/"[..], tag].concat()).ok()
}

/// Adds `Accept-Encoding` to `Vary`.
fn add_vary(headers: &mut HeaderMap) {
    if !has_word(headers, &VARY, "accept-encoding") {
        headers.append(VARY, HeaderValue::from_static("Accept-Encoding"));
    }
}

/// Changes the headers of a response to those of its compressed form.
fn describe(headers: &mut HeaderMap, coding: Coding) {
    headers.insert(CONTENT_ENCODING, HeaderValue::from_static(coding.name()));
    headers.remove(CONTENT_LENGTH);
    // Byte ranges would refer to the uncompressed body.
    headers.remove(ACCEPT_RANGES);
    // A strong tag identifies the exact bytes.
    if let Some(weak) = weak_tag(headers) {
        headers.insert(ETAG, weak);
    }
}

/// Changes the headers of a 304 response to those of the compressed response that the client has, if `known`, its
/// `If-None-Match`, names one. Caches only update a response that has the same tag.
fn adjust_not_modified(headers: &mut HeaderMap, known: Option<&HeaderValue>) {
    let is_known = |tag: &HeaderValue| {
        known.is_some_and(|known| known.as_bytes().windows(tag.len()).any(|part| part == tag.as_bytes()))
    };
    if let Some(weak) = weak_tag(headers).filter(is_known) {
        headers.insert(ETAG, weak);
        add_vary(headers);
    }
}

/// Compresses a response if its type and length are suitable. `accepted` is the client's `Accept-Encoding`, `known` its
/// `If-None-Match`. A response to `HEAD` gets the same headers as for `GET`: caches and clients compare them.
pub(crate) fn compress(
    mut response: Response<Body>,
    accepted: Option<&HeaderValue>,
    known: Option<&HeaderValue>,
    is_head: bool,
) -> Response<Body> {
    if response.status() == StatusCode::NOT_MODIFIED {
        adjust_not_modified(response.headers_mut(), known);
    }
    // A range is never compressed, but has the `Vary` of the whole (RFC 9110, 15.3.7).
    if response.status() == StatusCode::PARTIAL_CONTENT && has_compressible_type(response.headers()) {
        add_vary(response.headers_mut());
    }
    if !is_compressible(&response, is_head) {
        return response;
    }
    let (mut parts, body) = response.into_parts();
    add_vary(&mut parts.headers);
    let coding = accepted.and_then(|accepted| Coding::preferred(accepted.to_str().ok()?));
    if is_head {
        if let Some(coding) = coding {
            describe(&mut parts.headers, coding);
        }
        return Response::from_parts(parts, body);
    }
    let begin = |coding: Coding| Some((coding, RESPONSES.try_acquire().ok()?, coding.encoder().ok()?));
    let Some((coding, permit, encoder)) = coding.and_then(begin) else { return Response::from_parts(parts, body) };
    describe(&mut parts.headers, coding);
    let compressed = Compressed { body, encoder: Some(encoder), has_input: false, trailers: None, _permit: permit };
    Response::from_parts(parts, compressed.boxed())
}

struct Compressed {
    body: Body,
    /// `None` after the end of the body.
    encoder: Option<Box<dyn Encoder>>,
    /// Whether the encoder got data since it was last flushed.
    has_input: bool,
    trailers: Option<Frame<Bytes>>,
    _permit: SemaphorePermit<'static>,
}

impl hyper::body::Body for Compressed {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let this = self.get_mut();
        while let Some(encoder) = &mut this.encoder {
            match Pin::new(&mut this.body).poll_frame(cx) {
                Poll::Ready(Some(frame)) => match frame?.into_data() {
                    Ok(data) => {
                        encoder.write_all(&data)?;
                        this.has_input = true;
                    }
                    Err(trailers) => this.trailers = Some(trailers),
                },
                Poll::Ready(None) => {
                    let Some(encoder) = this.encoder.take() else { break };
                    return Poll::Ready(Some(Ok(Frame::data(encoder.end()?.into()))));
                }
                // The container pauses: the client gets everything received so far.
                Poll::Pending if this.has_input => {
                    encoder.flush()?;
                    this.has_input = false;
                }
                Poll::Pending => return Poll::Pending,
            }
            let output = std::mem::take(encoder.output());
            if !output.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(output.into()))));
            }
        }
        Poll::Ready(this.trailers.take().map(Ok))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::body::{empty, whole};

    #[test]
    fn the_coding_with_the_highest_weight_is_used() {
        for (accepted, expected) in [
            ("gzip, deflate, br, zstd", Some(Coding::Zstd)),
            ("GZIP;q=0.8 , zstd; q=0.5", Some(Coding::Gzip)),
            ("gzip, deflate, br", Some(Coding::Brotli)),
            ("br;q=0.9, gzip", Some(Coding::Gzip)),
            ("br;q=0, *;q=0.1", Some(Coding::Gzip)),
            ("*", Some(Coding::Gzip)),
            ("gzip;q=0, *", None),
            ("gzip;q=0.5, identity", None),
            ("zstd;q=0, br;q=0.0", None),
            ("deflate", None),
            ("", None),
        ] {
            assert_eq!(Coding::preferred(accepted), expected, "{accepted}");
        }
    }

    #[test]
    fn only_text_formats_are_compressed() {
        for kind in
            ["text/html; charset=utf-8", "application/problem+json", "image/svg+xml", "application/x-javascript"]
        {
            assert!(is_compressible_type(kind), "{kind}");
        }
        for kind in ["text/event-stream", "application/grpc+json", "application/grpc-web+json", "image/png", ""] {
            assert!(!is_compressible_type(kind), "{kind}");
        }
    }

    /// Returns the headers of a response with this status and these headers, compressed for a client that knows the tag
    /// `W/"1"`.
    fn compressed(status: u16, headers: &[(&str, &str)]) -> HeaderMap {
        let mut response = Response::builder().status(status).header(CONTENT_TYPE, "text/html");
        for (name, value) in headers {
            response = response.header(*name, *value);
        }
        let response = response.body(whole(vec![b'a'; 2000].into())).expect("valid");
        let (accepted, known) = (HeaderValue::from_static("br"), HeaderValue::from_static("\"0\", W/\"1\""));
        compress(response, Some(&accepted), Some(&known), false).headers().clone()
    }

    #[test]
    fn responses_to_head_have_the_headers_of_the_compressed_body() {
        let accepted = HeaderValue::from_static("br");
        for (length, accepted, is_compressed) in
            [(2000, Some(&accepted), true), (20, Some(&accepted), false), (2000, None, false)]
        {
            let response = Response::builder().header(CONTENT_TYPE, "text/html").header(CONTENT_LENGTH, length);
            let response = response.header(ETAG, "\"1\"").body(empty()).expect("valid");
            let response = compress(response, accepted, None, true);
            let headers = response.headers();
            assert_eq!(headers.contains_key(CONTENT_ENCODING), is_compressed, "{headers:?}");
            assert_eq!(headers.contains_key(CONTENT_LENGTH), !is_compressed, "{headers:?}");
            assert_eq!(headers[ETAG].as_bytes().starts_with(b"W/"), is_compressed, "{headers:?}");
        }
    }

    #[test]
    fn clients_that_accept_no_coding_get_the_plain_body() {
        let response = Response::builder().header(CONTENT_TYPE, "text/html").body(whole(vec![b'a'; 2000].into()));
        let response = compress(response.expect("valid"), None, None, false);
        assert!(!response.headers().contains_key(CONTENT_ENCODING) && response.headers().contains_key(VARY));
        assert_eq!(response.body().size_hint().exact(), Some(2000));
    }

    #[test]
    fn vary_names_accept_encoding_once() {
        for known in ["accept-encoding", "Origin, Accept-Encoding"] {
            let headers = compressed(200, &[("vary", known)]);
            assert_eq!(headers.get_all(VARY).iter().collect::<Vec<_>>(), [known]);
            assert_eq!(headers[CONTENT_ENCODING], "br");
        }
        let headers = compressed(200, &[("vary", "Cookie")]);
        assert_eq!(headers.get_all(VARY).iter().collect::<Vec<_>>(), ["Cookie", "Accept-Encoding"]);
    }

    #[test]
    fn ranges_vary_like_the_whole_body() {
        let headers = compressed(206, &[("content-range", "bytes 0-1999/4000")]);
        assert!(!headers.contains_key(CONTENT_ENCODING) && headers.contains_key(VARY), "{headers:?}");
    }

    #[test]
    fn bodies_with_checksums_are_not_compressed() {
        for name in ["Content-Digest", "Repr-Digest", "Digest", "Content-MD5"] {
            assert!(!compressed(200, &[(name, "sha-256=:MA==:")]).contains_key(CONTENT_ENCODING), "{name}");
        }
    }

    #[test]
    fn caches_can_update_compressed_responses() {
        for (tag, expected, varies) in [("\"1\"", "W/\"1\"", true), ("\"2\"", "\"2\"", false)] {
            let headers = compressed(304, &[("etag", tag)]);
            assert_eq!((&headers[ETAG], headers.contains_key(VARY)), (&HeaderValue::from_static(expected), varies));
            assert!(!headers.contains_key(CONTENT_ENCODING), "{tag}");
        }
    }
}
