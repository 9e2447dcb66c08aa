//! Sparse rows of numbers, one for each step, in few bytes.
//!
//! A frame is a list of runs of neighbouring columns. A run is its distance from the previous one, its length, and its
//! values, all as varints. A histogram is usually one run, with a byte or two for each bucket.

use std::{collections::VecDeque, iter};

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

impl Frames {
    /// Adds to the values of a step. The cells may be in any order.
    pub(super) fn add(&mut self, step: u64, cells: &[Cell]) {
        let index = self.extend_to(step);
        let begin = self.offset(index);
        let old = begin..begin + self.lengths[index] as usize;

        // Each cell takes at least a byte.
        let mut all = Vec::with_capacity(old.len() + cells.len());
        all.extend(decode(&self.bytes[old.clone()]));
        all.extend_from_slice(cells);
        let frame = encode(all);

        if self.bytes.capacity() - self.bytes.len() < frame.len() {
            self.bytes.reserve_exact(frame.len() + slack(self.bytes.len()));
        }
        self.lengths[index] = frame.len() as u32;
        self.bytes.splice(old, frame);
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

fn decode(mut frame: &[u8]) -> impl Iterator<Item = Cell> {
    let mut number = move || if frame.is_empty() { None } else { decode_varint(&mut frame).ok() };
    let mut run = 0..0;
    iter::from_fn(move || {
        if run.start == run.end {
            let first = run.end + number()? as usize;
            run = first..first + number()? as usize;
        }
        run.next().zip(number())
    })
}
