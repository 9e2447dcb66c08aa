//! The files of the pages.

use std::{io::Read as _, path::PathBuf};

use axum::response::{Html, IntoResponse as _, Response};
use bytes::Bytes;
use flate2::read::GzDecoder;
use http::{HeaderMap, HeaderValue, StatusCode, header};

/// Where the pages come from.
#[derive(Clone, Debug)]
pub enum Assets {
    /// Those that `cargo xtask build-ui` had built when this crate was compiled.
    Embedded,
    /// A directory that `ui/build.mjs` writes. It is read at each request.
    Directory(PathBuf),
}

/// Each file's path, and its content compressed with gzip.
const EMBEDDED: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/pages.rs"));

/// The name of an asset contains the hash of its content.
const IMMUTABLE: HeaderValue = HeaderValue::from_static("max-age=31536000, immutable");

impl Assets {
    /// Answers a GET request. Each path outside `/assets/` is one of the page's own routes.
    pub(crate) async fn respond(&self, path: &str, request: &HeaderMap) -> Response {
        let Some(name) = path.strip_prefix("/assets/") else {
            let unbuilt = || (StatusCode::SERVICE_UNAVAILABLE, Html(include_str!("unbuilt.html"))).into_response();
            return self.file("index.html", request).await.unwrap_or_else(unbuilt);
        };
        if !name.contains('/')
            && let Some(file) = self.file(&format!("assets/{name}"), request).await
        {
            return ([(header::CACHE_CONTROL, IMMUTABLE)], file).into_response();
        }
        StatusCode::NOT_FOUND.into_response()
    }

    async fn file(&self, path: &str, request: &HeaderMap) -> Option<Response> {
        let compressed = match self {
            Self::Embedded => Bytes::from_static(EMBEDDED.iter().find(|(name, _)| *name == path)?.1),
            Self::Directory(directory) => tokio::fs::read(directory.join(format!("{path}.gz"))).await.ok()?.into(),
        };
        let headers = [(header::CONTENT_TYPE, media_type(path)), (header::VARY, "accept-encoding")];
        if accepts_gzip(request) {
            return Some((headers, [(header::CONTENT_ENCODING, "gzip")], compressed).into_response());
        }
        let mut plain = Vec::new();
        GzDecoder::new(&compressed[..]).read_to_end(&mut plain).ok()?;
        Some((headers, plain).into_response())
    }
}

fn media_type(path: &str) -> &'static str {
    match path.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "application/octet-stream",
    }
}

fn accepts_gzip(request: &HeaderMap) -> bool {
    let lists = request.get_all(header::ACCEPT_ENCODING).iter().filter_map(|list| list.to_str().ok());
    lists.flat_map(|list| list.split(',')).any(|entry| {
        let (coding, weight) = entry.split_once(';').unwrap_or((entry, "q=1"));
        let weight = weight.trim().strip_prefix("q=").and_then(|weight| weight.parse::<f32>().ok());
        coding.trim().eq_ignore_ascii_case("gzip") && weight.is_some_and(|weight| weight > 0.0)
    })
}
