//! Sparse rows of numbers, one for each step, in few bytes.
//!
//! A frame is a list of runs of neighbouring columns. A run is its distance from the previous one, its length, and its
//! values, all as varints. A histogram is usually one run, with a byte or two for each bucket.

use std::{collections::VecDeque, iter, ops::Range};

use prost::encoding::{decode_varint, encode_varint};
use serde::{Deserialize, Serialize};

/// A column and its value.
pub(super) type Cell = (usize, u64);

/// The frames of consecutive steps. Access takes time in proportion to the distance from the newest.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Frames {
    first_step: u64,
    lengths: VecDeque<u32>,
    bytes: Vec<u8>,
}

/// A position in a frame.
#[derive(Default)]
struct FrameCursor {
    offset: usize,
    /// The columns of the current run that are not read yet.
    run: Range<usize>,
}

// === impl Frames ===

impl Frames {
    /// Adds to the values of a step. The cells may be in any order, but ascending columns are fastest.
    pub(super) fn add(&mut self, step: u64, cells: &[Cell]) {
        let index = self.extend_to(step);
        let mut others = self.add_in_place(index, cells);
        if !others.is_empty() {
            let begin = self.offset(index);
            let old = begin..begin + self.lengths[index] as usize;
            // Each cell takes at least a byte.
            others.reserve(old.len());
            others.extend(decode(&self.bytes[old.clone()]));
            self.replace(index, old, &encode(others));
        }
    }

    /// Adds cells, each to its step. Neighbours of the same step are added at once.
    pub(super) fn add_all(&mut self, cells: impl Iterator<Item = (u64, Cell)>) {
        let mut cells = cells.peekable();
        let mut frame = Vec::new();
        while let Some((step, cell)) = cells.next() {
            frame.push(cell);
            if cells.peek().is_none_or(|(next, _)| *next != step) {
                self.add(step, &frame);
                frame.clear();
            }
        }
    }

    /// Returns the cells from a step on, each with its step.
    pub(super) fn since(&self, step: u64) -> impl Iterator<Item = (u64, Cell)> {
        let index = self.index(step);
        let mut rest = &self.bytes[self.offset(index)..];
        (self.first_step + index as u64..).zip(self.lengths.range(index..)).flat_map(move |(step, length)| {
            let frame;
            (frame, rest) = rest.split_at(*length as usize);
            decode(frame).map(move |cell| (step, cell))
        })
    }

    pub(super) fn drop_before(&mut self, step: u64) {
        let count = self.index(step);
        if count == 0 {
            return;
        }
        let length: usize = self.lengths.drain(..count).map(|length| length as usize).sum();
        self.first_step += count as u64;
        self.bytes.drain(..length);
        self.bytes.shrink_to(self.bytes.len() + slack(self.bytes.len()));
        self.lengths.shrink_to(self.lengths.len() + slack(self.lengths.len()));
    }

    pub(super) fn first_step(&self) -> Option<u64> {
        (!self.lengths.is_empty()).then_some(self.first_step)
    }

    pub(super) fn heap_size(&self) -> usize {
        self.bytes.capacity() + self.lengths.capacity() * size_of::<u32>()
    }

    /// Adds the cells whose columns it finds in one pass over a frame, and returns the others.
    fn add_in_place(&mut self, index: usize, cells: &[Cell]) -> Vec<Cell> {
        let begin = self.offset(index);
        let mut cursor = FrameCursor::default();
        let mut others = Vec::new();
        let mut sum = Vec::new();
        for &(column, amount) in cells {
            let frame = &self.bytes[begin..][..self.lengths[index] as usize];
            let Some((offset, value)) = cursor.find(frame, column) else {
                others.push((column, amount));
                continue;
            };

            sum.clear();
            encode_varint(value.saturating_add(amount), &mut sum);
            self.replace(index, begin + offset..begin + cursor.offset, &sum);
            cursor.offset = offset + sum.len();
        }
        others
    }

    /// Replaces bytes of a frame. `Vec::splice` would move them one by one.
    fn replace(&mut self, index: usize, old: Range<usize>, new: &[u8]) {
        if new.len() == old.len() {
            return self.bytes[old].copy_from_slice(new);
        }

        if self.bytes.capacity() - self.bytes.len() < new.len() {
            self.bytes.reserve_exact(new.len() + slack(self.bytes.len()));
        }
        let length = self.bytes.len();
        self.bytes.resize(length + new.len(), 0);
        self.bytes.copy_within(old.end..length, old.start + new.len());
        self.bytes[old.start..][..new.len()].copy_from_slice(new);
        self.bytes.truncate(length + new.len() - old.len());
        self.lengths[index] = self.lengths[index] + new.len() as u32 - old.len() as u32;
    }

    /// Adds empty frames until there is one for a step, and returns its index.
    fn extend_to(&mut self, step: u64) -> usize {
        self.first_step = self.first_step().unwrap_or(step);
        while step < self.first_step {
            self.lengths.push_front(0);
            self.first_step -= 1;
        }
        let index = (step - self.first_step) as usize;
        if index >= self.lengths.capacity() {
            self.lengths.reserve_exact(index + 1 + slack(index) - self.lengths.len());
        }
        self.lengths.resize(self.lengths.len().max(index + 1), 0);
        index
    }

    /// Returns the number of frames before a step.
    fn index(&self, step: u64) -> usize {
        step.saturating_sub(self.first_step).min(self.lengths.len() as u64) as usize
    }

    fn offset(&self, index: usize) -> usize {
        self.bytes.len() - self.lengths.range(index..).map(|length| *length as usize).sum::<usize>()
    }
}

// === impl FrameCursor ===

impl FrameCursor {
    /// Reads up to a column. If the frame has it, reads that too, and returns its offset and value.
    fn find(&mut self, frame: &[u8], column: usize) -> Option<(usize, u64)> {
        while self.column(frame)? < column {
            // Skips values without decoding them: only their last byte is below 128.
            while self.run.start < column.min(self.run.end) {
                self.run.start += usize::from(*frame.get(self.offset)? < 128);
                self.offset += 1;
            }
        }
        if self.run.start == column { Some((self.offset, self.value(frame)?)) } else { None }
    }

    /// Returns the column of the next value.
    fn column(&mut self, frame: &[u8]) -> Option<usize> {
        if self.run.is_empty() {
            let first = self.run.end + self.number(frame)? as usize;
            self.run = first..first + self.number(frame)? as usize;
        }
        Some(self.run.start)
    }

    fn value(&mut self, frame: &[u8]) -> Option<u64> {
        self.run.start += 1;
        self.number(frame)
    }

    fn number(&mut self, frame: &[u8]) -> Option<u64> {
        let mut rest = frame.get(self.offset..).filter(|rest| !rest.is_empty())?;
        let number = decode_varint(&mut rest).ok()?;
        self.offset = frame.len() - rest.len();
        Some(number)
    }
}

/// Returns the spare capacity for a length. Doubling would waste up to half of the history's memory.
fn slack(length: usize) -> usize {
    length / 32
}

/// Encodes cells, and adds up those of the same column.
fn encode(mut cells: Vec<Cell>) -> Vec<u8> {
    cells.sort_by_key(|(column, _)| *column);
    cells.dedup_by(|(column, value), (kept, sum)| {
        if column == kept {
            *sum = sum.saturating_add(*value);
        }
        column == kept
    });
    let (mut frame, mut next_column) = (Vec::with_capacity(2 * cells.len()), 0);
    for run in cells.chunk_by(|(left, _), (right, _)| left + 1 == *right) {
        let (first, _) = run[0];
        encode_varint((first - next_column) as u64, &mut frame);
        encode_varint(run.len() as u64, &mut frame);
        run.iter().for_each(|(_, value)| encode_varint(*value, &mut frame));
        next_column = first + run.len();
    }
    frame
}

fn decode(frame: &[u8]) -> impl Iterator<Item = Cell> {
    let mut cursor = FrameCursor::default();
    iter::from_fn(move || Some((cursor.column(frame)?, cursor.value(frame)?)))
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    /// Columns and amounts whose varints have several lengths.
    fn cell() -> impl Strategy<Value = Cell> {
        (
            prop_oneof![0..12_usize, 125..135_usize, 20_000..20_004_usize],
            prop_oneof![0..100_u64, 1..20_000_u64, 1_u64..],
        )
    }

    proptest! {
        #[test]
        fn adding_in_parts_gives_the_bytes_of_adding_at_once(parts in vec((0..3_u64, vec(cell(), 1..6)), 1..30)) {
            let mut frames = Frames::default();
            let mut whole = <[Vec<Cell>; 3]>::default();
            for (step, cells) in parts {
                frames.add(step, &cells);
                whole[step as usize].extend(cells);
            }
            prop_assert_eq!(frames.lengths.iter().sum::<u32>() as usize, frames.bytes.len());
            prop_assert_eq!(frames.bytes, whole.map(encode).concat());
        }
    }
}
