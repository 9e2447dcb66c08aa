//! The kernel programs: they follow containers, DNS queries, TCP connections, requests and waits for a CPU, answer
//! queries for service names, and forward busy connections between containers.
//!
//! Apart from those two, programs never block, drop or change anything: they read, keep state in maps, and count
//! what they lose.
#![no_std]
#![no_main]
// Atomic additions on map values: `AtomicU64::fetch_add` does not exist for this target.
#![feature(core_intrinsics)]
#![expect(internal_features, reason = "the only way to an atomic addition here")]

mod answers;
mod dns;
mod duty;
mod kernel;
mod lifecycle;
mod maps;
mod provisional;
mod requests;
mod runqueue;
mod shortcut;
mod tcp;

#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    // Unreachable: nothing here panics. Otherwise the verifier would reject the endless loop.
    loop {}
}

/// Helpers such as `bpf_probe_read_kernel` are available to GPL-compatible programs only.
#[unsafe(link_section = "license")]
#[unsafe(no_mangle)]
static LICENSE: [u8; 13] = *b"Dual MIT/GPL\0";
