//! Listening TCP sockets: detects whether a container can be reached on its declared ports.

use aya_ebpf::{bindings::BPF_ANY, helpers::bpf_ktime_get_ns, macros::btf_tracepoint, programs::BtfTracePointContext};
use warren_agent_ebpf::abi::{
    container::{Container, HINT_PAUSE_NS, Listener, MAX_PORTS, duration, event, flag},
    counter,
};

use super::{container_of, current_cgroup, emit};
use crate::{
    duty::is_off_duty,
    kernel::{Socket, int_argument, pointer_argument},
    maps::{CONTAINERS, LISTENERS, count, record_duration},
};

const TCP_CLOSE: i32 = 7;
const TCP_LISTEN: i32 = 10;
const AF_INET6: u16 = 10;

/// Called for every state change of every TCP socket, so it must cost next to nothing for those that do not listen.
/// Each accepted socket begins as a copy of its listener, and so leaves the state `TCP_LISTEN` too.
#[btf_tracepoint(function = "inet_sock_set_state")]
pub(crate) fn on_socket_state(ctx: BtfTracePointContext) -> i32 {
    let (before, now) = (int_argument(&ctx, 1), int_argument(&ctx, 2));
    if now == TCP_LISTEN && !is_off_duty() {
        began(Socket(pointer_argument(&ctx, 0)));
    } else if before == TCP_LISTEN && now == TCP_CLOSE && !is_off_duty() {
        ended(Socket(pointer_argument(&ctx, 0)));
    }
    0
}

/// Records a new listener. Runs in the process that calls `listen`.
#[inline(always)]
fn began(socket: Socket) -> Option<()> {
    let (cgroup, container) = container_of(current_cgroup())?;
    let (port, family) = (socket.port(), socket.family());
    let address = socket.address(family == AF_INET6);
    // SAFETY: no arguments, no requirements.
    let now = unsafe { bpf_ktime_get_ns() };
    // SAFETY: both types have the same size, and every bit pattern is valid.
    let bytes = unsafe { core::mem::transmute::<[u64; 2], [u8; 16]>(address) };
    let listener = Listener { cgroup, at_ns: now, address: bytes, family, port, _reserved: 0 };
    if LISTENERS.insert(socket.0 as u64, listener, BPF_ANY.into()).is_err() {
        count(counter::LIFECYCLE_MAP_FULL);
    }
    // SAFETY: `container` is a map value.
    unsafe {
        if is_loopback(address, family == AF_INET6) || !completes(container, port) {
            hint(now, cgroup, container);
            return Some(());
        }
        (*container).flags |= flag::READY;
        let took = now - (*container).payload_ns;
        record_duration(cgroup, container, duration::READY, took);
        emit(event::READY, now, cgroup, took, container);
    }
    Some(())
}

/// Removes a listener. Runs in the process that closes the socket last, which may be outside the container.
#[inline(always)]
fn ended(socket: Socket) -> Option<()> {
    let key = socket.0 as u64;
    // SAFETY: the value is copied at once.
    let cgroup = unsafe { LISTENERS.get(key)?.cgroup };
    let _ = LISTENERS.remove(key);
    let container = CONTAINERS.get_ptr_mut(cgroup)?;
    // SAFETY: a map value; the helper has no requirements.
    unsafe { hint(bpf_ktime_get_ns(), cgroup, container) };
    Some(())
}

/// Whether an address is 127.0.0.0/8, also as an IPv4-mapped IPv6 address, or `::1`. It cannot be reached from outside
/// the container.
#[inline(always)]
fn is_loopback(address: [u64; 2], is_v6: bool) -> bool {
    let [high, low] = address;
    if !is_v6 {
        return high.to_be() >> 56 == 127;
    }
    high == 0 && (low.to_be() == 1 || low.to_be() >> 24 == 0xff_ff7f)
}

/// Records that a port is listened on. Returns whether all declared ports have been listened on, for the first time.
#[inline(always)]
unsafe fn completes(container: *mut Container, port: u16) -> bool {
    let (mut declared, mut missing) = (false, false);
    // SAFETY: the caller passes a map value.
    unsafe {
        let mut i = 0;
        while i < MAX_PORTS {
            let wanted = (*container).ports[i];
            if wanted == port && port != 0 {
                (*container).listened[i] = 1;
            }
            declared |= wanted != 0;
            missing |= wanted != 0 && (*container).listened[i] == 0;
            i += 1;
        }
        declared && !missing && (*container).payload_ns != 0 && (*container).flags & flag::READY == 0
    }
}

/// Reports that the container's listeners have changed, unless that was reported within the last [`HINT_PAUSE_NS`].
#[inline(always)]
unsafe fn hint(now: u64, cgroup: u64, container: *mut Container) {
    // SAFETY: the caller passes a map value.
    unsafe {
        if now - (*container).hinted_ns >= HINT_PAUSE_NS {
            (*container).hinted_ns = now;
            emit(event::LISTENERS_CHANGED, now, cgroup, 0, container);
        }
    }
}
