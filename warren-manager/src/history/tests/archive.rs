//! Properties and size of the archive.

use std::collections::BTreeMap;

use proptest::{collection::vec, prelude::*};

use super::{DAY, HOUR, SECOND, START};
use crate::history::{
    MAX_MEMORY_SIZE,
    archive::{Archive, Entity, MAX_TOPICS, Millis, Tier},
    tally::{COLUMNS, Count, Tally, Topic},
};

/// The time since the previous report, the time that it covers, its service, its peer, and its cells.
type Increase = (Millis, Millis, usize, usize, Vec<(usize, u64)>);
const SERVICES: [&str; 3] = ["a", "b", "c"];

fn increases() -> impl Strategy<Value = Vec<Increase>> {
    let cells = vec((0..COLUMNS, prop_oneof![1..4_u64, 1..1_u64 << 50]), 1..12);
    let length = prop_oneof![Just(0), 0..120 * SECOND];
    vec((0..40 * SECOND, length, 0..SERVICES.len(), 0..3_usize, cells), 1..40)
}

fn peer(number: usize) -> Topic {
    Topic::Peer(number.to_string().into())
}

fn fill(max_size: usize, increases: &[Increase]) -> Archive {
    let (mut archive, mut now) = (Archive::new(max_size), START);
    for (pause, length, service, to, cells) in increases {
        now += pause;
        let (entity, mut tally) = (Entity::Service(SERVICES[*service].into()), Tally::default());
        cells.iter().for_each(|(column, amount)| tally.add(*column, *amount));
        archive.add(&(now - length..now), [(entity, [(peer(*to), tally)].into())].into());
        assert!(archive.size() <= max_size);
    }
    archive
}

/// Returns the amounts from a time on, by service, column, and period of a length.
fn amounts(archive: &Archive, tier: Tier, from: Millis, length: Millis) -> BTreeMap<(usize, usize, u64), u64> {
    let (mut sums, kind) = (BTreeMap::new(), peer(0));
    for (service, entity) in SERVICES.map(|id| Entity::Service(id.into())).iter().enumerate() {
        for (step, (column, amount)) in archive.read(entity, &kind, tier, from / tier.step()) {
            *sums.entry((service, column, step * tier.step() / length)).or_default() += amount;
        }
    }
    sums
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn sums_are_conserved_and_the_tiers_agree(increases in increases()) {
        let (archive, mut expected) = (fill(usize::MAX, &increases), BTreeMap::<_, u64>::new());
        for (_, _, service, _, cells) in increases {
            for (column, amount) in cells {
                *expected.entry((service, column, 0)).or_default() += amount;
            }
        }
        prop_assert_eq!(amounts(&archive, Tier::Fine, 0, Millis::MAX), expected);
        let [fine, coarse] = Tier::ALL.map(|tier| amounts(&archive, tier, 0, Tier::Coarse.step()));
        prop_assert_eq!(fine, coarse);
    }

    #[test]
    fn the_bound_holds_and_what_remains_is_complete(increases in increases(), max_size in 0..10_000_usize) {
        let (bounded, whole) = (fill(max_size, &increases), fill(usize::MAX, &increases));
        for tier in Tier::ALL {
            prop_assert_eq!(amounts(&bounded, tier, 0, 1), amounts(&whole, tier, bounded.evicted_before(tier), 1));
        }
    }
}

#[test]
fn peers_beyond_the_limit_count_as_other_until_some_expire() {
    let mut archive = Archive::new(usize::MAX);
    for (now, peers, named, other) in [(START, 0..MAX_TOPICS + 9, MAX_TOPICS, 9), (START + DAY + HOUR, 900..903, 3, 0)]
    {
        let tallies = peers.map(|number| (peer(number), Tally::of(&[(Count::Attempts, 1)]))).collect();
        archive.add(&(now..now), [(Entity::Cluster, tallies)].into());
        let attempts = |is_other: bool| -> usize {
            let sums = archive.sums(&Entity::Cluster, Tier::Coarse, 0, |topic| (*topic == topic.unnamed()) == is_other);
            sums.iter().map(|(_, tally, _)| tally[Count::Attempts] as usize).sum()
        };
        assert_eq!((attempts(false), attempts(true)), (named, other));
    }
}

#[test]
fn dns_names_leave_room_for_the_services_of_the_cluster() {
    let (mut archive, database) = (Archive::new(usize::MAX), Topic::Peer("db".into()));
    let names = (0..MAX_TOPICS).map(|number| format!("{number}.example").into_boxed_str());
    let crawled = names.flat_map(|name| [Topic::Peer(name.clone()), Topic::Name { name, reason: "timeout".into() }]);
    for topics in [crawled.collect(), vec![database.clone()]] {
        let tallies = topics.into_iter().map(|topic| (topic, Tally::of(&[(Count::Attempts, 1)]))).collect();
        archive.add(&(START..START), [(Entity::Cluster, tallies)].into());
    }
    assert_eq!(archive.sums(&Entity::Cluster, Tier::Fine, 0, |topic| *topic == database).len(), 1);
}

/// Returns the largest size of a history that gets the same tallies every five minutes, for more than a day.
fn size_of_a_day(tallies: &[(Topic, Tally)]) -> usize {
    let mut archive = Archive::new(usize::MAX);
    let sizes = (START..START + DAY + HOUR).step_by(300_000).map(|at| {
        archive.add(&(at..at + 300_000), [(Entity::Cluster, tallies.iter().cloned().collect())].into());
        archive.size()
    });
    sizes.max().unwrap()
}

/// Prints the sizes. Histories share nothing, so their sizes add up.
#[test]
fn a_day_of_a_thousand_busy_services_fits() {
    let usage =
        |millicores: u64| Tally::of(&[(Count::CpuMicros, 300_000 * millicores), (Count::KibSeconds, 300 << 18)]);
    let traffic = |rate: u64, buckets: i32, bytes: u64| {
        let bytes = 300 * bytes;
        let mut tally =
            Tally::of(&[(Count::Attempts, 300 * rate), (Count::SentBytes, bytes), (Count::ReceivedBytes, bytes)]);
        (0..buckets).for_each(|bucket| tally.durations.add(bucket - 80, 300 * rate / buckets as u64));
        tally
    };
    let idle = size_of_a_day(&[(Topic::Usage, usage(1))]);
    let busy = size_of_a_day(&[
        (Topic::Usage, usage(200)),
        (Topic::Requests, traffic(100, 40, 0)),
        (Topic::Served, traffic(100, 0, 0)),
        (Topic::Queries, traffic(2, 16, 0)),
        (Topic::Calls("1".into()), traffic(100, 24, 0)),
        (peer(1), traffic(1, 16, 100_000)),
        (peer(2), traffic(1, 16, 100_000)),
    ]);
    println!("bytes for a day of a service: {idle} if idle, {busy} if busy");
    assert!(idle < 12 << 10, "{idle}");
    assert!(1000 * busy < MAX_MEMORY_SIZE / 10 * 9, "{busy} leaves no room for stacks and nodes");
}
