//! Reads the class of a response's status, which is its first header, without HPACK's dynamic table (RFC 7541).

use crate::conversation::Word;

// One bit each, so that they form sets.
pub(super) const INTERIM: u8 = 1;
pub(super) const SUCCESS: u8 = 2;
pub(super) const CLIENT_ERROR: u8 = 4;
pub(super) const SERVER_ERROR: u8 = 8;
pub(super) const ANY: u8 = 15;

/// Returns the classes of which the status in a header block may be.
///
/// A server spells out a status that the static table lacks, and later refers to it. `spelled` has their classes.
#[inline(always)]
pub(super) fn classes(block: Word, spelled: &mut u8) -> u8 {
    // The first response may begin by resizing the table.
    let field = block.skip(match block.byte(0) {
        0x20 => 1,
        0x3f => 3 + u32::from(block.byte(2) >> 7),
        _ => 0,
    });
    match field.byte(0) {
        // 200, 204, 206 and 304; 400 and 404; 500.
        0x88..=0x8b => SUCCESS,
        0x8c | 0x8d => CLIENT_ERROR,
        0x8e => SERVER_ERROR,
        0xbe.. => *spelled,
        first => {
            // Any of the three kinds of literal, with the name of one of those entries.
            let class = if first & 0xa8 == 0x08 { of_literal(field.skip(1)) } else { ANY };
            *spelled |= class;
            class
        }
    }
}

#[inline(always)]
fn of_literal(value: Word) -> u8 {
    let is_huffman = value.byte(0) >= 0x80;
    // The first digit in ASCII, or the first six bits of the code. No value is both.
    match if is_huffman { value.byte(1) >> 2 } else { value.byte(1) } {
        b'1' | 0b00_0010 | 0b00_0011 => INTERIM,
        b'2' | b'3' | 0b00_0100 | 0b00_0101 | 0b01_1001 => SUCCESS,
        b'4' | 0b01_1010 => CLIENT_ERROR,
        b'5' | 0b01_1011 => SERVER_ERROR,
        _ => ANY,
    }
}
