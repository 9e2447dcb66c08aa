//! Computes the digests of blobs.

use std::io::{self, Read};

use ring::digest::{Context, Digest, SHA256};

/// Returns the digest of a blob, like `sha256:...`.
#[must_use]
pub fn digest(bytes: &[u8]) -> String {
    text(ring::digest::digest(&SHA256, bytes))
}

/// Reads a blob to its end, and returns its digest.
///
/// # Errors
///
/// If reading fails.
pub fn digest_of(mut content: impl Read) -> io::Result<String> {
    let (mut context, mut buffer) = (Context::new(&SHA256), vec![0; 64 << 10]);
    loop {
        match content.read(&mut buffer)? {
            0 => return Ok(text(context.finish())),
            read => context.update(&buffer[..read]),
        }
    }
}

fn text(digest: Digest) -> String {
    format!("sha256:{}", data_encoding::HEXLOWER.encode(digest.as_ref()))
}
