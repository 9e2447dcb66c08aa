//! Deterministic randomness. Hash maps, tokio and openraft get random numbers from the operating system, which would
//! make every run different. This module replaces the C library's `getrandom` in this program by a generator that is
//! seeded.

use std::{
    ffi::{c_uint, c_void},
    sync::atomic::{AtomicU64, Ordering},
};

static STATE: AtomicU64 = AtomicU64::new(0);

/// Seeds the generator. Must be called before any randomness is used.
pub(crate) fn seed(seed: u64) {
    STATE.store(seed, Ordering::Relaxed);
}

/// Splitmix64.
fn next() -> u64 {
    let mut x = STATE.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed);
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

/// Fills a buffer like getrandom(2), but deterministically.
///
/// # Safety
///
/// `buffer` must be valid for writes of `len` bytes, as for the C library's function.
// SAFETY: deliberately replaces the C library's function, with the same signature and behavior.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut c_void, len: usize, _flags: c_uint) -> isize {
    // SAFETY: the caller guarantees a buffer of this length.
    let buffer = unsafe { std::slice::from_raw_parts_mut(buffer.cast::<u8>(), len) };
    for chunk in buffer.chunks_mut(8) {
        chunk.copy_from_slice(&next().to_le_bytes()[..chunk.len()]);
    }
    len as isize
}
