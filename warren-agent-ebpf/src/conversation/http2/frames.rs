//! Finds the frames in one direction of a connection (RFC 9113, section 4).

use crate::conversation::{HTTP2_PREFACE, Payload, Word};

pub(super) const DATA: u8 = 0;
pub(super) const HEADERS: u8 = 1;
pub(super) const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
pub(super) const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;

const END_STREAM: u8 = 0x01;
const END_HEADERS: u8 = 0x04;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;

const HEADER_LEN: u32 = 9;
const PREFACE_LEN: u32 = 24;

/// An end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The one that has opened it.
    Client,
    /// The one that has accepted it.
    Server,
}

/// Where the next frame begins.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Cursor {
    /// The part of its header that earlier segments had, and the length of that part.
    partial: u64,
    partial_len: u16,
    /// 0 until a frame has been found.
    is_placed: u16,
    /// The sequence number at which the header begins or goes on.
    next: u32,
}

/// The beginning of a frame.
#[derive(Clone, Copy)]
pub(super) struct Frame {
    head: Word,
    /// The header's last byte, and what follows it in the segment.
    rest: Word,
}

impl Cursor {
    /// Whether the next frame is unknown, or begins before a segment with this sequence number.
    #[inline(always)]
    pub(super) fn is_behind(&self, sequence: u32) -> bool {
        self.is_placed == 0 || (self.next.wrapping_sub(sequence) as i32) < 0
    }

    /// Moves to a segment if that evidently begins with a frame. Returns whether no stream can have been missed.
    #[inline(always)]
    pub(super) fn seek(&mut self, from: Side, payload: &impl Payload, sequence: u32) -> bool {
        let head = Word::at(payload, 0);
        let has_preface = head.starts_with(HTTP2_PREFACE);
        if has_preface || begins_with_frame(head, payload.size()) {
            let next = sequence.wrapping_add(if has_preface { PREFACE_LEN } else { 0 });
            let was_placed = core::mem::replace(self, Self { next, is_placed: 1, ..Self::default() }).is_placed != 0;
            return has_preface || (!was_placed && from == Side::Server && head.byte(3) != HEADERS);
        }
        false
    }

    /// Returns its place in a segment.
    #[inline(always)]
    pub(super) fn offset(&self, payload: &impl Payload, sequence: u32) -> Option<u32> {
        Some(self.next.wrapping_sub(sequence)).filter(|offset| *offset < payload.size() && self.is_placed != 0)
    }

    /// Returns the next frame whose header ends in a segment.
    #[inline(always)]
    pub(super) fn advance(&mut self, payload: &impl Payload, sequence: u32) -> Option<Frame> {
        let offset = self.offset(payload, sequence)?;
        let known = u32::from(self.partial_len);
        // In two steps, because a shift by 64 would be one by 0.
        let head = Word(self.partial | payload.load(offset).wrapping_shl(4 * known).wrapping_shl(4 * known));
        let missing = HEADER_LEN.wrapping_sub(known);
        let available = payload.size() - offset;
        if available < missing {
            self.partial = head.0;
            self.partial_len = (known + available) as u16;
            self.next = self.next.wrapping_add(available);
            return None;
        }
        let frame = Frame { head, rest: Word::at(payload, offset.wrapping_add(missing).wrapping_sub(1)) };
        self.partial = 0;
        self.partial_len = 0;
        self.next = self.next.wrapping_add(missing).wrapping_add(frame.len());
        Some(frame)
    }
}

impl Frame {
    #[inline(always)]
    pub(super) fn len(self) -> u32 {
        self.head.big_endian() >> 8
    }

    #[inline(always)]
    pub(super) fn kind(self) -> u8 {
        self.head.byte(3)
    }

    #[inline(always)]
    pub(super) fn ends_stream(self) -> bool {
        self.head.byte(4) & END_STREAM != 0
    }

    #[inline(always)]
    pub(super) fn stream(self) -> u32 {
        self.head.skip(5).big_endian() | u32::from(self.rest.byte(0))
    }

    /// Returns the first bytes after the length of the padding and the priority.
    #[inline(always)]
    pub(super) fn content(self) -> Word {
        let flags = self.head.byte(4);
        self.rest.skip(u32::from(1 + (flags & PADDED) / PADDED + 5 * ((flags & PRIORITY) / PRIORITY)))
    }
}

/// Whether a segment begins with a whole frame of a kind that other data is unlikely to resemble.
#[inline(always)]
pub(in crate::conversation) fn begins_with_frame(head: Word, size: u32) -> bool {
    let len = head.big_endian() >> 8;
    let is_plausible = match head.byte(3) {
        HEADERS => len > 0 && head.byte(4) & !(END_STREAM | PRIORITY) == END_HEADERS,
        SETTINGS => len.is_multiple_of(6) && head.skip(4).0 <= 1,
        PING => len == 8 && head.skip(4).0 <= 1,
        WINDOW_UPDATE => len == 4 && head.byte(4) == 0 && size < 1024,
        _ => false,
    };
    is_plausible && len + HEADER_LEN <= size
}
