//! Decides which failing names get one of a ledger's few rows. No I/O.
//!
//! A row goes to another name only if that fails clearly more often. So random names neither push out one that matters,
//! nor keep it out, nor create new series at the rate at which they are queried.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap},
    hash::BuildHasher as _,
    time::Duration,
};

use warren_agent_ebpf::abi::dns::names::{Ledger, Outcomes, Row};

/// Number of names that fail in one batch, above which they are a flood.
const FLOOD: usize = 8;
/// Number of rows that a flood leaves free.
const RESERVED: usize = 16;
/// Time without failures in which a row loses half of its weight.
const HALF_LIFE: Duration = Duration::from_secs(300);
/// Maximum number of names that wait for a row.
const MAX_CANDIDATES: usize = 3000;

/// Numbers of recent failures of names without a row, by hash.
#[derive(Debug, Default)]
pub(super) struct Candidates(HashMap<u64, u64>);

impl Candidates {
    /// Adds a batch's failures to the rows of their names, or else to `other`.
    pub(super) fn record(&mut self, ledger: &mut Ledger, failures: BTreeMap<&str, Outcomes>, now: Duration) {
        let mut failures: Vec<_> = failures.into_iter().filter(|(_, counts)| total(counts) > 0).collect();
        failures.sort_by_key(|(_, counts)| Reverse(total(counts)));
        let reserved = if failures.len() > FLOOD { RESERVED } else { 0 };
        for (name, counts) in failures {
            let mut new = Row::FREE;
            new.name.iter_mut().zip(name.bytes()).for_each(|(to, byte)| *to = byte);
            let own = ledger.rows.iter().position(|row| row.name == new.name);
            let Some(index) = own.or_else(|| vacancy(&ledger.rows, self.count(name, total(&counts)), reserved, now))
            else {
                add(&mut ledger.other, &counts);
                continue;
            };
            let row = &mut ledger.rows[index];
            if own.is_none() {
                self.0.remove(&self.0.hasher().hash_one(name));
                *row = new;
            }
            row.last_ns = u64::try_from(now.as_nanos()).unwrap_or(u64::MAX);
            add(&mut row.failures, &counts);
        }
    }

    /// Counts failures of a name, and returns their number so far.
    fn count(&mut self, name: &str, failures: u64) -> u64 {
        if self.0.len() >= MAX_CANDIDATES {
            self.0.clear();
        }
        let hash = self.0.hasher().hash_one(name);
        *self.0.entry(hash).and_modify(|count| *count += failures).or_insert(failures)
    }
}

/// Returns the index of the row that a name with this many failures may take. Free rows are the last ones.
fn vacancy(rows: &[Row], failures: u64, reserved: usize, now: Duration) -> Option<usize> {
    let used = rows.partition_point(|row| total(&row.failures) > 0);
    if used + reserved < rows.len() {
        return Some(used);
    }
    let (least, lightest) = rows[..used].iter().map(|row| weight(row, now)).zip(0..).min()?;
    // Any name outweighs a row without weight, and must not get a reserved row for that.
    (failures > 2 * least).then_some(if least > 0 && used < rows.len() { used } else { lightest })
}

fn weight(row: &Row, now: Duration) -> u64 {
    let idle = now.saturating_sub(Duration::from_nanos(row.last_ns));
    total(&row.failures) >> (idle.as_secs() / HALF_LIFE.as_secs()).min(63)
}

/// Returns the name of a row, which is empty if the row is free.
pub(super) fn name(row: &Row) -> &str {
    str::from_utf8(&row.name).unwrap_or_default().trim_end_matches('\0')
}

pub(super) fn total(counts: &Outcomes) -> u64 {
    counts.iter().sum()
}

pub(super) fn add(to: &mut Outcomes, counts: &Outcomes) {
    to.iter_mut().zip(counts).for_each(|(to, count)| *to += count);
}

#[cfg(test)]
mod tests {
    use warren_agent_ebpf::abi::dns::names::MAX_ROWS;

    use super::*;

    struct Workload(Ledger, Candidates);

    impl Workload {
        fn new() -> Self {
            Self(Ledger::EMPTY, Candidates::default())
        }

        /// Lets `random` new names and `names` fail `count` times each.
        fn fail(&mut self, second: u64, random: usize, names: &[&str], count: u64) {
            let random: Vec<_> = (0..random).map(|i| format!("{second}-{i}")).collect();
            let names = random.iter().map(String::as_str).chain(names.iter().copied());
            let failures = names.map(|name| (name, [0, count, 0, 0, 0, 0])).collect();
            self.1.record(&mut self.0, failures, Duration::from_secs(second));
        }

        fn failures(&self, of: &str) -> Option<u64> {
            self.0.rows.iter().find(|row| name(row) == of).map(|row| total(&row.failures))
        }
    }

    #[test]
    fn a_name_that_fails_once_after_a_flood_gets_a_row() {
        let mut workload = Workload::new();
        workload.fail(0, 1000, &[], 1);
        workload.fail(1, 0, &["db"], 1);
        assert_eq!((workload.failures("db"), total(&workload.0.other)), (Some(1), 968));
    }

    #[test]
    fn a_name_that_keeps_failing_stands_out_of_a_lasting_flood() {
        for rate in [3, 500] {
            let mut workload = Workload::new();
            for second in 0..40 {
                workload.fail(second, rate, if second < 20 { &[] } else { &["db"] }, 2);
            }
            assert!(workload.failures("db") >= Some(32), "{rate} names per second");
            assert_eq!(workload.failures("0-1"), Some(2), "random names do not replace each other");
        }
    }

    #[test]
    fn names_that_stopped_failing_give_way() {
        let mut workload = Workload::new();
        for second in 0..MAX_ROWS as u64 {
            workload.fail(second, 1, &[], 1000);
        }
        workload.fail(60, 0, &["db"], 1);
        assert_eq!(workload.failures("db"), None);
        workload.fail(3600, 0, &["db"], 1);
        assert_eq!((workload.failures("db"), total(&workload.0.other)), (Some(1), 1));
    }
}
