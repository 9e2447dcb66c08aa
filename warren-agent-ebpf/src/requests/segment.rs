//! Finds the data in TCP segments, and rejects other packets at little cost.

use core::ptr::read_volatile;

use aya_ebpf::{
    bindings::__sk_buff,
    helpers::generated::{bpf_get_socket_cookie, bpf_skb_load_bytes},
};
use warren_agent_ebpf::conversation::Payload;

const PROTOCOL_TCP: u8 = 6;
const IPV4_HEADER_LEN: usize = 20;
const IPV6_HEADER_LEN: usize = 40;
const TCP_HEADER_LEN: usize = 20;
/// Data that ends up to this many bytes before the latest is a repetition. Anything else is new, so that a stray segment
/// cannot hide those that follow it.
const MAX_WINDOW: u32 = 1 << 26;

/// A TCP segment that has data.
pub(super) struct DataSegment {
    packet: *mut __sk_buff,
    /// Offset of the data in the packet.
    start: u32,
    size: u32,
    pub(super) sequence: u32,
    pub(super) acknowledged: u32,
}

impl DataSegment {
    /// Reads the headers in place: at a socket, they are in the packet's linear part. Ignores packets with IPv6
    /// extension headers.
    #[inline(always)]
    pub(super) fn of(packet: *mut __sk_buff) -> Option<Self> {
        // SAFETY: every access is behind a comparison with the end of the data, which the verifier follows.
        unsafe {
            let end = (*packet).data_end as usize;
            let ip = (*packet).data as usize as *const u8;
            if ip as usize + IPV4_HEADER_LEN > end {
                return None;
            }
            let (protocol, ip_len) = match *ip >> 4 {
                4 => (read_volatile(ip.add(9)), usize::from(*ip & 15) * 4),
                _ => (read_volatile(ip.add(6)), IPV6_HEADER_LEN),
            };
            let tcp = ip.add(ip_len);
            if protocol != PROTOCOL_TCP || tcp as usize + TCP_HEADER_LEN > end {
                return None;
            }
            let start = ip_len as u32 + u32::from(*tcp.add(12) >> 4) * 4;
            let size = (*packet).len.checked_sub(start).filter(|size| *size > 0)?;
            let number = |offset| u32::from_be(tcp.add(offset).cast::<u32>().read_unaligned());
            Some(Self { packet, start, size, sequence: number(4), acknowledged: number(8) })
        }
    }

    #[inline(always)]
    pub(super) fn cookie(&self) -> u64 {
        // SAFETY: the program's own context.
        unsafe { bpf_get_socket_cookie(self.packet.cast()) }
    }

    /// Moves the sequence number after the latest data to this segment's end. Returns false for a retransmission or a
    /// keep-alive probe.
    #[inline(always)]
    pub(super) fn advances(&self, latest: &mut u32) -> bool {
        let end = self.sequence.wrapping_add(self.size);
        let is_new = latest.wrapping_sub(end) > MAX_WINDOW;
        if is_new {
            *latest = end;
        }
        is_new
    }
}

impl Payload for DataSegment {
    #[inline(always)]
    fn size(&self) -> u32 {
        self.size
    }

    #[inline(always)]
    fn load(&self, offset: u32) -> u64 {
        if offset >= self.size {
            return 0;
        }
        // Near the end, the word begins earlier, if need be in the header: a constant length is cheaper to verify.
        let beyond = (offset + 8).saturating_sub(self.size);
        let mut word = 0u64;
        // SAFETY: the verifier checks the length. On failure, the helper writes zeros.
        unsafe { bpf_skb_load_bytes(self.packet.cast(), self.start + offset - beyond, (&raw mut word).cast(), 8) };
        u64::from_le(word) >> (8 * (beyond & 7))
    }

    #[inline(always)]
    fn time_ns(&self) -> u64 {
        super::now()
    }
}
