//! Reads segments eight bytes at a time, which the verifier follows with little effort.

/// A 1 in each byte.
const ONES: u64 = 0x0101_0101_0101_0101;
/// Number of words in which [`rfind`] looks. MySQL's errors have at most 525 bytes.
const MAX_WORDS: u32 = 80;

/// The data of a TCP segment.
pub trait Payload {
    /// Returns its length in bytes.
    fn size(&self) -> u32;
    /// Returns the eight bytes at an offset as a little-endian number, with zeros beyond the end.
    fn load(&self, offset: u32) -> u64;
    /// Returns when it passes the socket.
    fn time_ns(&self) -> u64;
}

/// Eight bytes of a payload.
#[derive(Clone, Copy)]
pub(super) struct Word(pub(super) u64);

impl Word {
    #[inline(always)]
    pub(super) fn at(payload: &impl Payload, offset: u32) -> Self {
        Self(payload.load(offset))
    }

    /// Returns the bytes that begin this far before an offset; zeros if that is before the payload.
    #[inline(always)]
    pub(super) fn before(payload: &impl Payload, end: u32, distance: u32) -> Self {
        Self::at(payload, end.wrapping_sub(distance))
    }

    /// Returns the index of the first byte with this value, or 8. It has no branch for the verifier to follow.
    #[inline(always)]
    pub(super) fn position(self, byte: u8) -> u32 {
        let differences = self.0 ^ (ONES * u64::from(byte));
        let matches = (differences.wrapping_sub(ONES) & !differences) >> 7 & ONES;
        let before_first = matches.wrapping_sub(1) & !matches & ONES;
        (before_first.wrapping_mul(ONES) >> 56) as u32
    }

    #[inline(always)]
    pub(super) fn skip(self, bytes: u32) -> Self {
        Self(self.0 >> (8 * bytes))
    }

    #[inline(always)]
    pub(super) fn byte(self, index: u32) -> u8 {
        self.skip(index).0 as u8
    }

    #[inline(always)]
    pub(super) fn little_endian(self) -> u32 {
        self.0 as u32
    }

    #[inline(always)]
    pub(super) fn big_endian(self) -> u32 {
        self.little_endian().swap_bytes()
    }

    /// Converts letters to upper case, and garbles most other bytes.
    #[inline(always)]
    pub(super) fn upper_case(self) -> Self {
        Self(self.0 & !0x2020_2020_2020_2020)
    }

    #[inline(always)]
    pub(super) fn starts_with<const N: usize>(self, prefix: &[u8; N]) -> bool {
        let mut bytes = [0; 8];
        bytes[..N].copy_from_slice(prefix);
        self.0 & (u64::MAX >> (64 - 8 * N)) == u64::from_le_bytes(bytes)
    }
}

/// Returns the offset of the last byte before `end` that `mark` turns into zero. It gets words with their last byte
/// lowest; these overlap by one byte.
///
/// This finds the error at the end of a response, without a walk through the thousands of rows before it.
#[inline(always)]
pub(super) fn rfind(payload: &impl Payload, end: u32, mark: impl Fn(u64) -> u64) -> Option<u32> {
    let distance = |offset| Word(mark(payload.load(offset).swap_bytes())).position(0);
    let mut offset = end.wrapping_sub(8);
    for _ in 0..MAX_WORDS {
        if offset >= payload.size() || distance(offset) < 8 {
            break;
        }
        offset = offset.wrapping_sub(7);
    }
    let offset = Some(unbounded(offset)).filter(|offset| *offset < payload.size()).unwrap_or(0);
    Some(offset.wrapping_add(7u32.checked_sub(distance(offset))?))
}

/// Has the verifier forget the range of a number, which differs for each turn of a loop. Otherwise it would check all
/// that follows the loop once for each turn.
#[inline(always)]
fn unbounded(number: u32) -> u32 {
    // It follows no division.
    number / core::hint::black_box(core::num::NonZeroU32::MIN)
}
