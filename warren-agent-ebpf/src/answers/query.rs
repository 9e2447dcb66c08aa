//! A plain A or AAAA query (RFC 1035, section 4.1; RFC 6891, section 6.1), as the resolver's fast path reads it.

use core::ptr::read_volatile;

use warren_agent_ebpf::abi::answers::{Key, Name, Template, lower_case};

use super::datagram::{Datagram, opaque};

const HEADER_LEN: u32 = 12;
const FLAGS_AT: u32 = 2;
/// Length of a question's type and class.
const TYPE_LEN: u32 = 4;
/// Length of an OPT record without options.
const OPT_LEN: u32 = 11;
/// Names with more labels, the root included, are left to the resolver.
const MAX_LABELS: u32 = 12;

/// Flags of a response, of an opcode other than QUERY, and of a truncated message.
const NOT_PLAIN: u16 = 0xfa00;
/// Flags of an authoritative response of a server that offers recursion.
const ANSWER: u16 = 0x8480;
/// Flags that the answer repeats: recursion desired, checking disabled.
const ECHOED: u16 = 0x0110;

const A: u16 = 1;
const AAAA: u16 = 28;
const OPT: u16 = 41;
const CLASS_IN: u16 = 1;
const ROOT: u8 = 0;
/// The label `vip`, and its length.
const VIP: u32 = u32::from_ne_bytes(*b"\x03vip");
const VIP_LEN: u32 = 4;

/// Bounds of the size of an answer that a client may ask for, in bytes.
const MIN_PAYLOAD: u16 = 512;
const MAX_PAYLOAD: u16 = 1232;

pub(super) struct Query {
    pub(super) datagram: Datagram,
    /// Offset of the end of the question.
    pub(super) end: u32,
    pub(super) is_aaaa: bool,
    flags: u16,
    has_edns: bool,
    /// Maximum size of the answer in bytes.
    payload: u16,
}

impl Query {
    /// Returns `None` for any other message.
    #[inline(always)]
    pub(super) fn read(datagram: Datagram) -> Option<Self> {
        let [flags, 1, 0, 0, additional] = words(datagram, FLAGS_AT)? else { return None };
        if flags & NOT_PLAIN != 0 {
            return None;
        }
        let end = name_end(datagram)? + TYPE_LEN;
        let [kind @ (A | AAAA), CLASS_IN] = words(datagram, end - TYPE_LEN)? else { return None };
        let payload = match additional {
            0 if datagram.len() == end => MIN_PAYLOAD,
            1 => edns_payload(datagram, end)?,
            _ => return None,
        };
        Some(Self { datagram, end, is_aaaa: kind == AAAA, flags, has_edns: additional == 1, payload })
    }

    /// Reads `HOST`, `HOST.DOMAIN` or `HOST.STACK.DOMAIN` into a key that is all zeros. The first two are in the stack
    /// `own`.
    #[inline(always)]
    pub(super) fn read_key(&self, template: &Template, own: &Name, key: &mut Key) -> Option<()> {
        let len = self.end - TYPE_LEN - HEADER_LEN;
        let (len, host_len) = match len.checked_sub(template.domain_len) {
            Some(rest) if self.has_domain_at(HEADER_LEN + rest, template)? => (rest, self.host_len()?.min(rest)),
            _ => (len - 1, len - 1),
        };
        self.read_labels(HEADER_LEN, &mut key.host, host_len)?;
        if host_len < len {
            return self.read_labels(HEADER_LEN + host_len, &mut key.stack, len - host_len);
        }
        for (to, word) in key.stack.0.iter_mut().zip(&own.0) {
            // SAFETY: a valid reference. An assignment of the whole may call memcpy, which copies a byte at a time.
            *to = unsafe { read_volatile(word) };
        }
        Some(())
    }

    /// Returns the length of the name's first label, or of two if the first is `vip`.
    #[inline(always)]
    fn host_len(&self) -> Option<u32> {
        let first = lower_case(self.datagram.read::<u32>(HEADER_LEN)?.into());
        let at = if first == u64::from(VIP) { VIP_LEN } else { 0 };
        Some(at + 1 + u32::from(self.datagram.read::<u8>(HEADER_LEN + at)?))
    }

    #[inline(always)]
    fn has_domain_at(&self, at: u32, template: &Template) -> Option<bool> {
        let mut suffix = empty_name();
        self.read_labels(at, &mut suffix, template.domain_len)?;
        Some(is_same(&suffix, &template.domain))
    }

    #[inline(always)]
    fn read_labels(&self, at: u32, to: &mut Name, len: u32) -> Option<()> {
        self.datagram.read_prefix(at, to, len)?;
        to.0.iter_mut().for_each(|word| *word = lower_case(*word));
        Some(())
    }

    /// Returns the length of an answer with records of this length, if the client accepts it.
    #[inline(always)]
    pub(super) fn answer_len(&self, records_len: u32) -> Option<u32> {
        let len = self.end + records_len + if self.has_edns { OPT_LEN } else { 0 };
        (len <= self.payload.into()).then_some(len)
    }

    /// Writes what precedes and follows the records of the answer.
    #[inline(always)]
    pub(super) fn finish_answer(&self, addresses: u32, records_len: u32) -> Option<()> {
        if self.has_edns {
            self.datagram.write(self.end + records_len, &opaque(ROOT))?;
            self.datagram.write(self.end + records_len + 1, &[OPT, self.payload, 0, 0, 0].map(u16::to_be))?;
        }
        let header = [ANSWER | (self.flags & ECHOED), 1, addresses as u16, u16::from(addresses == 0)];
        self.datagram.write(FLAGS_AT, &header.map(u16::to_be))
    }
}

/// Returns a name of zeros. With a constant, the compiler would call memset, which writes a byte at a time.
#[inline(always)]
pub(super) fn empty_name() -> Name {
    Name([opaque(0); _])
}

/// Compares a name with one in a map, as that is at this moment.
#[inline(always)]
pub(super) fn is_same(name: &Name, stored: &Name) -> bool {
    // SAFETY: a valid reference.
    let differences = name.0.iter().zip(&stored.0).map(|(word, stored)| word ^ unsafe { read_volatile(stored) });
    opaque(differences.fold(0, |all, difference| all | difference)) == 0
}

#[inline(always)]
fn words<const N: usize>(datagram: Datagram, at: u32) -> Option<[u16; N]> {
    Some(datagram.read::<[u16; N]>(at)?.map(u16::from_be))
}

/// Returns the offset after the question's name. A compressed or malformed name needs no check: it equals no known one.
#[inline(always)]
fn name_end(datagram: Datagram) -> Option<u32> {
    let mut at = HEADER_LEN;
    for _ in 0..MAX_LABELS {
        let len: u8 = datagram.read(at)?;
        at += 1 + u32::from(len);
        if len == ROOT {
            return Some(at);
        }
    }
    None
}

/// Returns the payload size of an OPT record of version 0 that ends the message. Its options are ignored.
#[inline(always)]
fn edns_payload(datagram: Datagram, at: u32) -> Option<u16> {
    let [OPT, payload, code_and_version, _flags, options_len] = words(datagram, at + 1)? else { return None };
    let is_plain = datagram.read::<u8>(at)? == ROOT
        && code_and_version as u8 == 0
        && datagram.len() == at + OPT_LEN + u32::from(options_len);
    is_plain.then_some(payload.clamp(MIN_PAYLOAD, MAX_PAYLOAD))
}
