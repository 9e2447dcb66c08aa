//! Reads segments eight bytes at a time, which the verifier follows with little effort.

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
pub(super) struct Word(u64);

impl Word {
    #[inline(always)]
    pub(super) fn at(payload: &impl Payload, offset: u32) -> Self {
        Self(payload.load(offset))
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
