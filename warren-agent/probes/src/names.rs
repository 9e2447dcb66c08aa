//! Which DNS names fail, per workload; see [`warren_agent_ebpf::abi::dns::names`].

mod resolv_conf;
mod rows;
mod search;
mod settle;

use std::{collections::BTreeMap, path::Path};

use aya::maps::{Array, MapData};
use warren_agent_ebpf::abi::{
    attempts::{SenderKey, SenderTally},
    dns::{
        Pending, PendingKey, QUESTION_LEN,
        names::{Batch, BatchKey, Ledger, MAX_TALLIES, Outcomes, Round, Tally, TallyKey, Timeouts},
        rcode,
    },
    group,
};
use warren_telemetry::{Measurement, Series};

pub use self::search::SearchList;
pub(super) use self::settle::Settler;
use super::{
    Error, Groups, Maps, decode_name,
    pinned::{Hash, pinned_maps},
    probe::with,
};

/// Stands for all names without a row.
const OTHER: &str = "other";

pinned_maps! {
    /// The maps of queries by name.
    pub(super) struct NameMaps {
        round: Array<MapData, Round> = "DNS_ROUND".copied(),
        batches: Hash<BatchKey, Batch> = "DNS_BATCHES".copied(),
        tallies: Hash<TallyKey, Tally> = "DNS_TALLIES".copied(),
        senders: Hash<SenderKey, SenderTally> = "DNS_SENDERS",
        unanswered: Hash<TallyKey, Timeouts> = "DNS_UNANSWERED".copied(),
        ledgers: Hash<u32, Ledger> = "DNS_LEDGERS".copied().by_group(|group| *group),
        servers: Hash<u64, u8> = "DNS_SERVERS".copied(),
        // What the programs remember from one packet to the next.
        _asked: Hash<u64, PendingKey> = "DNS_ASKED",
        _lossy: Hash<u64, u32> = "DNS_LOSSY",
        _cut: Hash<[u64; 2], [u32; 3]> = "DNS_CUT",
    }
}

impl NameMaps {
    /// Tallies a query that has timed out, and returns its name if that is known. A repeated call adds nothing.
    pub(super) fn time_out(&mut self, query: PendingKey, pending: &Pending) -> Result<Option<String>, Error> {
        let key = pending.tally_key();
        let Ok(tally) = self.tallies.get(&key, 0) else { return Ok(None) };
        let before = self.unanswered.get(&key, 0).unwrap_or_default();
        if (before.query, before.sent_ns) != (query, pending.sent_ns) {
            let timeouts = Timeouts { count: before.count + 1, query, sent_ns: pending.sent_ns };
            self.unanswered.insert(key, timeouts, 0).map_err(Error::map("DNS_UNANSWERED"))?;
        }
        Ok((key.name == pending.name).then(|| decode_name(&tally.question)))
    }

    fn current_round(&self) -> Result<u32, Error> {
        self.round.get(&0, 0).map(|round| round.number).map_err(Error::map("DNS_ROUND"))
    }

    /// Begins a round. Each group may take a sixteenth of the room that `tallies` leave, so that floods leave some too.
    fn begin_round(&mut self, number: u32, tallies: usize) -> Result<(), Error> {
        let quota = MAX_TALLIES.saturating_sub(tallies as u32) / 16;
        self.round.set(0, Round { number, quota }, 0).map_err(Error::map("DNS_ROUND"))
    }
}

/// Gives the programs their first quota.
pub(super) fn prepare(directory: &Path) -> Result<(), Error> {
    let mut maps = NameMaps::open(directory)?;
    maps.begin_round(maps.current_round()?, maps.tallies.keys().count())
}

/// Adds the series of all ledgers. Those without a name begin at zero.
pub(super) fn series(maps: &Maps, groups: &Groups, series: &mut Vec<Series>) -> Result<(), Error> {
    const BY_NAME: &str = "warren_dns_name_failures_total";
    let ledgers = NameMaps::open(maps.directory())?.ledgers;
    let shows_names = maps.options().signals.dns_names;
    // A workload may have the name of a reserved group.
    let mut sums = BTreeMap::<_, u64>::new();
    let all = (0..group::FIRST_ASSIGNED).chain(groups.numbers());
    let all: Vec<_> = all.map(|group| (group, groups.labels(group))).collect();
    for (group, labels) in &all {
        let ledger = match ledgers.get(group, 0) {
            Ok(ledger) => ledger,
            Err(_) if begins_at_zero(maps, *group) => Ledger::EMPTY,
            Err(_) => continue,
        };
        let mut add = |metric: &'static str, name: Option<&str>, reason: Option<&'static str>, count: u64| {
            *sums.entry((metric, labels, name.map(str::to_owned), reason)).or_default() += count;
        };
        add("warren_dns_search_misses_total", None, None, ledger.search_misses);
        if *group == group::HOST || ledger.forwarded > 0 {
            add("warren_dns_forwarded_failures_total", None, None, ledger.forwarded);
        }
        for (reason, count) in by_reason(ledger.failures) {
            add("warren_dns_lookup_failures_total", None, Some(reason), count);
        }
        for (reason, count) in by_reason(if shows_names { ledger.other } else { ledger.failures }) {
            add(BY_NAME, Some(OTHER), Some(reason), count);
        }
        for row in ledger.rows.iter().filter(|_| shows_names) {
            for (reason, count) in by_reason(row.failures).filter(|(_, count)| *count > 0) {
                add(BY_NAME, Some(rows::name(row)), Some(reason), count);
            }
        }
    }
    for ((metric, labels, name, reason), count) in sums {
        let mut labels = with(labels, &[]);
        labels.extend(name.as_deref().map(|name| ("name", name)));
        labels.extend(reason.map(|reason| ("reason", reason)));
        series.push(Series::new(metric, &labels, Measurement::Counter(count as f64)));
    }
    Ok(())
}

/// Returns the counts of failures, each with the value of the label `reason`.
pub(super) fn by_reason(counts: Outcomes) -> impl Iterator<Item = (&'static str, u64)> {
    rcode::NAMES.into_iter().zip(counts).skip(usize::from(rcode::NOERROR) + 1)
}

/// Converts a name on the wire to text that is harmless anywhere: in lower case, without the final dot, and with `\DDD`
/// for each byte that host names do not have. What is cut to fit a label value ends in `...`.
pub(super) fn label(mut wire: &[u8]) -> String {
    const CUT: &str = "...";
    let mut text = String::new();
    while let Some((len @ 1..=63, rest)) = wire.split_first() {
        let label;
        (label, wire) = rest.split_at(rest.len().min(usize::from(*len)));
        for byte in label.iter().map(u8::to_ascii_lowercase) {
            match byte {
                b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' => text.push(char::from(byte)),
                _ => text.push_str(&format!("\\{byte:03}")),
            }
        }
        text.push('.');
    }
    if text.pop().is_none() {
        text.push('.');
    }
    if text.len() > QUESTION_LEN || wire.first() != Some(&0) {
        text.truncate(QUESTION_LEN - CUT.len());
        text.push_str(CUT);
    }
    text
}

/// Returns the name under which failures of a name are shown. Reverse look-ups would have one per address.
fn fold(name: &str) -> &str {
    match [".in-addr.arpa", ".ip6.arpa"].into_iter().find(|zone| name.ends_with(zone)) {
        Some(zone) => &zone[1..],
        None if name == OTHER => "other.",
        None => name,
    }
}

/// Whether a group's counters of failures exist before its first failure, so that this is an increase.
pub(super) fn begins_at_zero(maps: &Maps, group: u32) -> bool {
    group >= group::FIRST_ASSIGNED || (group == group::HOST && !maps.options().registered_only)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_name_becomes_short_and_harmless_text() {
        assert_eq!(label(b"\x02Db\x05_PR-0\x00rest"), "db._pr-0");
        assert_eq!(label(b"\x00"), ".");
        assert_eq!(label(b"\x07\"\n\x1b<.\xff\x00\x00"), r"\034\010\027\060\046\255\000");
        assert_eq!(label(b"\x05ab"), "ab...");
        let long = label(&[&[63; 192][..], &[0]].concat());
        assert!(long.len() == QUESTION_LEN && long.ends_with("..."), "{long}");
    }

    #[test]
    fn reverse_names_are_folded_and_no_name_passes_for_the_rest() {
        let names = ["4.3.2.1.in-addr.arpa", "1.0.ip6.arpa", "zip6.arpa", "other"];
        assert_eq!(names.map(fold), ["in-addr.arpa", "ip6.arpa", "zip6.arpa", "other."]);
    }
}
