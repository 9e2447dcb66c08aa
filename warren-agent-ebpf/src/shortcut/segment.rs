//! The headers of a TCP segment in an Ethernet frame, which are read and written with helpers: a program that writes to a
//! packet directly makes the kernel copy the headers of every packet that it sees.

use core::{mem::MaybeUninit, ptr::from_ref};

use aya_ebpf::{
    bindings::{__sk_buff, BPF_F_PSEUDO_HDR, BPF_F_RECOMPUTE_CSUM},
    helpers::generated::{bpf_csum_diff, bpf_l4_csum_replace, bpf_skb_load_bytes, bpf_skb_store_bytes},
};
use warren_agent_ebpf::abi::shortcut::{Ends, Lease};

/// The offset of the IP header in a frame, and that of the checksum in a TCP header.
const IP: u32 = 14;
const TCP_CHECKSUM: u32 = 16;

const PROTOCOL_TCP: u8 = 6;
const PACKET_HOST: u32 = 0;
const RST: u8 = 0x04;
const FIN_SYN_RST: u8 = 0x07;

/// An IP header without options, in network byte order.
pub(super) trait IpHeader: Copy {
    const VERSION: u32;
    /// Its EtherType.
    const PROTOCOL: u16;

    /// Whether a whole TCP segment follows directly.
    fn is_tcp(&self) -> bool;
    /// Whether it has a hop left. Otherwise the node must answer with ICMP.
    fn may_be_forwarded(&self) -> bool;
    fn addresses(&self) -> [[u32; 4]; 2];
    /// Takes a hop off, and sets a lease's addresses.
    fn forward(&mut self, lease: &Lease);
}

#[repr(C)]
#[derive(Clone, Copy)]
pub(super) struct Ipv4 {
    version_and_len: u8,
    _service: u8,
    _len: u16,
    _id: u16,
    fragment: u16,
    ttl: u8,
    protocol: u8,
    checksum: u16,
    addresses: [u32; 2],
}

impl IpHeader for Ipv4 {
    const VERSION: u32 = 4;
    const PROTOCOL: u16 = 0x0800_u16.to_be();

    #[inline(always)]
    fn is_tcp(&self) -> bool {
        const DONT_FRAGMENT: u16 = 0x4000_u16.to_be();
        self.version_and_len == 0x45 && self.fragment & !DONT_FRAGMENT == 0 && self.protocol == PROTOCOL_TCP
    }

    #[inline(always)]
    fn may_be_forwarded(&self) -> bool {
        self.ttl > 1
    }

    #[inline(always)]
    fn addresses(&self) -> [[u32; 4]; 2] {
        [[self.addresses[0], 0, 0, 0], [self.addresses[1], 0, 0, 0]]
    }

    #[inline(always)]
    fn forward(&mut self, lease: &Lease) {
        self.addresses = [lease.ends.addresses[0][0], lease.ends.addresses[1][0]];
        self.ttl -= 1;
        // RFC 1624, equation 3.
        let one_hop_less = !u16::from_ne_bytes([1, 0]);
        let fold = |sum: u32| (sum & 0xffff) + (sum >> 16);
        let sum = u32::from(!self.checksum) + u32::from(one_hop_less) + fold(lease.checksum_change);
        self.checksum = !(fold(fold(sum)) as u16);
    }
}

#[repr(C)]
#[derive(Clone, Copy)]
pub(super) struct Ipv6 {
    _flow: u32,
    _len: u16,
    next_header: u8,
    hop_limit: u8,
    addresses: [[u32; 4]; 2],
}

impl IpHeader for Ipv6 {
    const VERSION: u32 = 6;
    const PROTOCOL: u16 = 0x86dd_u16.to_be();

    #[inline(always)]
    fn is_tcp(&self) -> bool {
        self.next_header == PROTOCOL_TCP
    }

    #[inline(always)]
    fn may_be_forwarded(&self) -> bool {
        self.hop_limit > 1
    }

    #[inline(always)]
    fn addresses(&self) -> [[u32; 4]; 2] {
        self.addresses
    }

    #[inline(always)]
    fn forward(&mut self, lease: &Lease) {
        self.addresses = lease.ends.addresses;
        self.hop_limit -= 1;
    }
}

/// An IP header, and the beginning of the TCP header.
#[repr(C)]
#[derive(Clone, Copy)]
pub(super) struct TcpSegment<Ip> {
    pub(super) ip: Ip,
    ports: u32,
    numbers: [u32; 2],
    data_offset: u8,
    flags: u8,
    window: u16,
}

impl<Ip: IpHeader> TcpSegment<Ip> {
    /// The offset of the TCP header in a frame.
    const TCP: u32 = IP + size_of::<Ip>() as u32;

    #[inline(always)]
    pub(super) fn read(frame: Frame) -> Option<Self> {
        let segment: Self = frame.read(IP)?;
        (segment.ip.is_tcp() && frame.is_ordinary()).then_some(segment)
    }

    #[inline(always)]
    pub(super) fn ends(&self) -> Ends {
        Ends { addresses: self.ip.addresses(), ports: self.ports }
    }

    /// Returns the sequence number and the acknowledgement number.
    #[inline(always)]
    pub(super) fn numbers(&self) -> [u32; 2] {
        self.numbers
    }

    /// Whether it begins or ends a connection, which connection tracking must see.
    #[inline(always)]
    pub(super) fn changes_state(&self) -> bool {
        self.flags & FIN_SYN_RST != 0
    }

    #[inline(always)]
    pub(super) fn is_reset(&self) -> bool {
        self.flags & RST != 0
    }

    /// Whether its sender has no room for more data.
    #[inline(always)]
    pub(super) fn closes_window(&self) -> bool {
        self.window == 0
    }

    /// Returns the length of its frame, or of each that segmentation offload will make of it.
    #[inline(always)]
    pub(super) fn wire_len(&self, frame: Frame) -> u32 {
        match frame.segment_size() {
            0 => frame.len(),
            size => Self::TCP + u32::from(self.data_offset >> 4) * 4 + size,
        }
    }

    /// Gives its frame the headers with which the packet of a lease has left.
    #[inline(always)]
    pub(super) fn rewrite(&mut self, frame: Frame, lease: &Lease) -> Option<()> {
        self.ip.forward(lease);
        frame.write(0, &lease.macs, 0)?;
        // A network card may have summed up the whole packet.
        frame.write(IP, &self.ip, BPF_F_RECOMPUTE_CSUM.into())?;

        let (checksum, ports) = (Self::TCP + TCP_CHECKSUM, lease.ends.ports);
        if lease.checksum_change != 0 {
            frame.adjust_checksum(checksum, 0, lease.checksum_change, BPF_F_PSEUDO_HDR)?;
        }
        if ports != self.ports {
            // In that sum, the two changes cancel out.
            frame.write(Self::TCP, &ports, 0)?;
            frame.adjust_checksum(checksum, self.ports, ports, size_of::<u32>() as u32)?;
        }
        Some(())
    }
}

/// Returns what a change of addresses adds to a checksum.
#[inline(always)]
pub(super) fn checksum_change(from: &Ends, to: &Ends) -> Option<u32> {
    let [from, to] = [from_ref(&from.addresses), from_ref(&to.addresses)];
    let len = size_of::<[[u32; 4]; 2]>() as u32;
    // SAFETY: the helper only reads them.
    let change = unsafe { bpf_csum_diff(from.cast_mut().cast(), len, to.cast_mut().cast(), len, 0) };
    // In one's complement, all ones is zero too.
    u32::try_from(change).ok().map(|change| if matches!(change, 0xffff | u32::MAX) { 0 } else { change })
}

/// A packet with its Ethernet header.
#[derive(Clone, Copy)]
pub(super) struct Frame(pub(super) *mut __sk_buff);

/// Defines methods that read a field of the context.
macro_rules! fields {
    ($($(#[$doc:meta])* $method:ident = $field:ident;)+) => {$(
        $(#[$doc])*
        #[inline(always)]
        pub(super) fn $method(self) -> u32 {
            // SAFETY: the context's fields are readable.
            unsafe { (&raw const (*self.0).$field).read_volatile() }
        }
    )+};
}

impl Frame {
    fields! {
        len = len;
        /// Returns the index of the link at which the program runs.
        link = ifindex;
        /// Returns the index of the link on which it has arrived; 0 for the node's own packets.
        arrival_link = ingress_ifindex;
        /// Returns the payload of each segment that it will be cut into; 0 if it is a single one.
        segment_size = gso_size;
        ether_type = protocol;
        has_vlan = vlan_present;
        kind = pkt_type;
    }

    #[inline(always)]
    pub(super) fn protocol(self) -> u16 {
        self.ether_type() as u16
    }

    /// Whether it is for this node, and for no VLAN. The network stack would drop others.
    #[inline(always)]
    fn is_ordinary(self) -> bool {
        self.kind() == PACKET_HOST && self.has_vlan() == 0
    }

    /// Reads integers.
    #[inline(always)]
    pub(super) fn read<T: Copy>(self, at: u32) -> Option<T> {
        let mut value = MaybeUninit::<T>::uninit();
        // SAFETY: the helper fills all of it, or fails.
        unsafe {
            let code = bpf_skb_load_bytes(self.0.cast(), at, value.as_mut_ptr().cast(), size_of::<T>() as u32);
            (code == 0).then(|| value.assume_init())
        }
    }

    #[inline(always)]
    fn write<T>(self, at: u32, from: &T, flags: u64) -> Option<()> {
        // SAFETY: within `from`.
        (unsafe { bpf_skb_store_bytes(self.0, at, from_ref(from).cast(), size_of::<T>() as u32, flags) } == 0)
            .then_some(())
    }

    #[inline(always)]
    fn adjust_checksum(self, at: u32, from: u32, to: u32, flags: u32) -> Option<()> {
        // SAFETY: the helper checks the offset.
        (unsafe { bpf_l4_csum_replace(self.0, at, from.into(), to.into(), flags.into()) } == 0).then_some(())
    }
}
