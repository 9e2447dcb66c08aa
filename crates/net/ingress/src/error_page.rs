//! Error pages: bodies that users define for error responses.

use http::{
    HeaderName, Response,
    header::{
        ACCEPT_RANGES, CONTENT_DISPOSITION, CONTENT_ENCODING, CONTENT_LANGUAGE, CONTENT_LENGTH, CONTENT_LOCATION,
        CONTENT_RANGE, ETAG, LAST_MODIFIED,
    },
};
use warren_proto::v1;

use crate::{
    body::{Body, Content, GeneratedByIngress, empty},
    headers::CHECKSUMS,
};

/// Headers that describe the replaced body, besides its checksums.
const REMOVED: [HeaderName; 9] = [
    ACCEPT_RANGES,
    CONTENT_DISPOSITION,
    CONTENT_ENCODING,
    CONTENT_LANGUAGE,
    CONTENT_LENGTH,
    CONTENT_LOCATION,
    CONTENT_RANGE,
    ETAG,
    LAST_MODIFIED,
];

#[derive(Debug)]
pub(crate) struct ErrorPage {
    codes: Vec<u32>,
    content: Content,
    /// Whether it also replaces bodies of containers.
    for_containers: bool,
}

impl ErrorPage {
    pub(crate) fn new(wire: &v1::ErrorPage) -> Self {
        Self {
            codes: wire.codes.clone(),
            content: Content::new(&wire.body, &wire.content_type),
            for_containers: wire.for_containers,
        }
    }

    /// Whether a response gets this page. `is_forwarded` tells whether it is that of a container. Fixed responses and
    /// those of `forward_auth` keep their body.
    pub(crate) fn is_for(&self, response: &Response<Body>, is_forwarded: bool) -> bool {
        let is_of_ingress = response.extensions().get::<GeneratedByIngress>().is_some();
        let is_included = is_of_ingress || self.for_containers && is_forwarded;
        is_included && self.codes.contains(&response.status().as_u16().into())
    }

    /// Replaces the body of a response. That to a `HEAD` request only gets the page's headers.
    pub(crate) fn replace(&self, response: Response<Body>, is_head: bool) -> Response<Body> {
        let mut response = self.content.replace(response);
        for name in &REMOVED {
            response.headers_mut().remove(name);
        }
        for name in CHECKSUMS {
            response.headers_mut().remove(name);
        }
        if is_head { response.map(|_| empty()) } else { response }
    }
}
