//! Fuzzing of parsers for untrusted input: random mutations of valid inputs, the same in each run. Tests use thousands
//! of inputs, `cargo xtask fuzz` a million.

use std::time::{Duration, Instant};

use rand::{Rng as _, SeedableRng as _};
use rand_xoshiro::Xoshiro256PlusPlus;

/// Environment variable with the number of inputs per test.
pub const INPUTS: &str = "WARREN_FUZZ_INPUTS";
/// Default number of inputs per test.
const FEW: u64 = 20_000;
/// Maximum size of an input, in bytes.
const LARGEST: usize = 64 << 10;
/// A parser that takes this long for one input counts as hanging.
const HANGS: Duration = Duration::from_secs(10);

/// Calls `parse` with mutations of `good` inputs.
///
/// # Panics
///
/// When `parse` panics, after printing the input; when it takes 10 seconds or longer; when `good` is empty.
pub fn fuzz(good: &[&[u8]], mut parse: impl FnMut(&[u8])) {
    assert!(!good.is_empty(), "something is to be damaged");
    let count = std::env::var(INPUTS).ok().and_then(|count| count.parse().ok()).unwrap_or(FEW);
    let mut random = Xoshiro256PlusPlus::seed_from_u64(1);
    for number in 0..count {
        let input = damaged(good, &mut random);
        let shown = Shown(number, &input);
        let began = Instant::now();
        parse(&input);
        assert!(began.elapsed() < HANGS, "input {number} took {:?}", began.elapsed());
        std::mem::forget(shown);
    }
}

/// Prints the input when dropped, which only happens when the test fails.
struct Shown<'a>(u64, &'a [u8]);

impl Drop for Shown<'_> {
    fn drop(&mut self) {
        eprintln!("input {} was {:?}", self.0, self.1.escape_ascii().to_string());
    }
}

fn damaged(good: &[&[u8]], random: &mut Xoshiro256PlusPlus) -> Vec<u8> {
    let mut input = good[random.random_range(0..good.len())].to_vec();
    for _ in 0..random.random_range(1..=8) {
        let at = random.random_range(0..=input.len());
        let end = (at + random.random_range(0..=32)).min(input.len());
        match random.random_range(0..9) {
            0 if at < input.len() => input[at] ^= 1 << random.random_range(0..8),
            1 if at < input.len() => input[at] = [0, 1, 0x7f, 0x80, 0xc0, 0xff, b'"', b'\n'][random.random_range(0..8)],
            2 => input.truncate(at),
            3 => drop(input.drain(at..end)),
            4 => {
                let again = input[at..end].repeat(random.random_range(1..=64));
                input.splice(at..at, again);
            }
            5 => {
                let other = good[random.random_range(0..good.len())];
                let from = random.random_range(0..=other.len());
                input.splice(at..at, other[from..].iter().copied());
            }
            6 => {
                let extreme = [u64::MAX, 1 << 63, 1 << 31, 0][random.random_range(0..4)].to_be_bytes();
                let width = [1, 2, 4, 8][random.random_range(0..4)];
                let end = (at + width).min(input.len());
                input.splice(at..end, extreme[8 - width..].iter().copied());
            }
            7 => input.insert(at, random.random()),
            _ => {
                let number =
                    [&b"-1"[..], b"18446744073709551616", b"1e999", b"null", b"[[[[[[[["][random.random_range(0..5)];
                input.splice(at..at, number.iter().copied());
            }
        }
        input.truncate(LARGEST);
    }
    input
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inputs_are_reproducible_and_varied() {
        let some = || {
            let mut seen = Vec::new();
            let mut random = Xoshiro256PlusPlus::seed_from_u64(1);
            seen.extend((0..1000).map(|_| damaged(&[b"{\"a\": 1}", b"other"], &mut random)));
            seen
        };
        let (first, second) = (some(), some());
        assert_eq!(first, second);
        let distinct: std::collections::BTreeSet<_> = first.iter().collect();
        assert!(distinct.len() > 800, "{}", distinct.len());
    }

    #[test]
    #[should_panic(expected = "one of them")]
    fn a_panicking_input_is_reported() {
        fuzz(&[b"abc"], |input| assert!(!input.contains(&0xff), "one of them"));
    }
}
