//! The increases of a node's series in the last five minutes (ADR 33).
//!
//! Every ten seconds, the agent reads all its series. A window keeps only what has changed since the reading before, as
//! one *interval*. Counters and histograms give their increase. Gauges give their level times the interval's length, if it
//! is high. Where it is unclear when something was counted, it is left out: old counts never look recent.
//!
//! The same increases feed the node's own [`Signals`], from which it finds faults and causes without a leader.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, VecDeque},
    time::{Duration, Instant},
};

use warren_measurements::{
    Baselines, Distribution, Increase,
    topic::{self, SLOW, Topic},
};
use warren_proto::v1::{self, ActivitySignal as Signal};
use warren_telemetry::{Labels, Measurement, Series};

use crate::{
    clock::Seconds,
    signals::{ServiceSignals, Signals},
    tally::{Tallies, Tally},
};

/// How far a window goes back: about the time from an alarm until somebody asks why.
pub const LENGTH: Duration = Duration::from_secs(300);

/// Time between the readings of a window. Each reads all maps and cgroups, as a scrape does, and this is a usual interval of
/// scrapes.
pub const INTERVAL: Duration = Duration::from_secs(10);

/// The time without a reading after which a window begins again, as when the agent was suspended. A busy agent may miss a
/// few readings, but not six.
const MAX_PAUSE: Duration = Duration::from_secs(60);

/// The number of intervals within which a new agent has named the DNS failures from before its start.
const BACKLOG_INTERVALS: usize = 4;

/// Memory for increases in bytes, which small boards can spare. A node that has more gets a shorter window.
const MAX_MEMORY_SIZE: usize = 8 << 20;

/// The share of an interval, from 0 to 1, for which a workload must wait for the interval to be kept: half of what makes a
/// finding. So calm minutes do not hide waiting that has just begun.
const MIN_WAITING: f64 = 0.05;

/// Likewise, the share of a limit that it must use. The last tenth leaves time to act.
const NEAR_LIMIT: f64 = 0.9;

/// The same for a disk, which healthy machines fill further than other limits.
const NEARLY_FULL: f64 = 0.95;

/// The seconds from which a wait in a listener's queue is long. A pause for garbage collection is shorter.
const LONG_ACCEPT_WAIT: f64 = 0.5;

/// The number of connections to one peer that are many: more than a usual pool has, and a fifth of what PostgreSQL admits.
const MANY_CONNECTIONS: f64 = 20.0;

/// The share of a disk or a limit, from 0 to 1, from which operations may fail. File systems refuse writes just before 1.
pub const FULL: f64 = 0.99;

/// The series of a node at one time.
#[derive(Debug)]
pub struct Reading {
    /// When they were read.
    pub at: Instant,
    /// Those that findings do not use are ignored.
    pub series: Vec<Series>,
    /// Whether no series is missing. Only then did those that are new in the next reading begin at zero.
    pub is_complete: bool,
}

/// The increases of a node's series within [`LENGTH`]. A series that does not change takes no memory but for its value.
#[derive(Debug, Default)]
pub struct Window {
    baselines: Baselines,
    /// When the first reading was taken.
    origin: Option<Instant>,
    /// When the latest reading was taken, and whether it was complete.
    latest: Option<(Instant, bool)>,
    /// Oldest first, without gaps.
    intervals: VecDeque<Interval>,
    signals: Signals,
}

/// What has changed between two readings.
#[derive(Debug)]
struct Interval {
    begin: Instant,
    end: Instant,
    changes: Box<[Change]>,
}

/// The increase of one series.
#[derive(Debug)]
struct Change {
    signal: Signal,
    labels: Labels,
    amount: f64,
    /// See [`Tally::out_of`].
    out_of: f64,
    durations: Distribution,
}

/// How a workload has spent an interval, in seconds.
#[derive(Clone, Copy, Debug, Default)]
struct Spent {
    /// The interval, once for each replica.
    elapsed: f64,
    /// Running or ready to run, over all threads.
    runnable: f64,
    preempted: f64,
}

// === impl Reading ===

impl Reading {
    /// Returns the names of the workloads that are measured.
    #[must_use]
    pub fn workloads(&self) -> BTreeSet<String> {
        self.signals().map(|(_, series)| topic::workload(&series.labels)).filter(|name| !name.is_empty()).collect()
    }

    fn signals(&self) -> impl Iterator<Item = (Signal, &Series)> {
        self.series.iter().filter_map(|series| Some((topic::signal(series.metric)?, series)))
    }
}

// === impl Window ===

impl Window {
    /// Adds a reading. The first one only sets the values from which increases are counted.
    pub fn record(&mut self, reading: &Reading) {
        let now = reading.at;
        let uptime = now - *self.origin.get_or_insert(now);
        match self.changes_until(reading) {
            Some((begin, changes)) => {
                let [begun, ended] = [begin, now].map(|time| self.seconds(time));
                add_signals(&mut self.signals, begun, &changes);
                if self.signals.is_due(ended) {
                    self.signals.learn(ended, INTERVAL.as_secs() as Seconds);
                }
                self.intervals.push_back(Interval::new(begin, now, changes));
            }
            None => self.intervals.clear(),
        }

        let mut size: usize = self.intervals.iter().map(Interval::memory_size).sum();
        while let Some(oldest) =
            self.intervals.pop_front_if(|oldest| now - oldest.end >= LENGTH || size > MAX_MEMORY_SIZE)
        {
            size -= oldest.memory_size();
        }
        self.baselines.begin_reading(uptime);
        reading.signals().for_each(|(_, series)| self.baselines.record(series.clone()));
        self.latest = Some((now, reading.is_complete));
    }

    /// Returns the increases of one workload or of all, within `length` before a reading that is not recorded. The
    /// length is rounded up to a whole interval.
    #[must_use]
    pub fn activity(&self, reading: &Reading, length: Duration, wanted: Option<&str>) -> v1::Activity {
        let open = self.changes_until(reading).map(|(begin, changes)| Interval::new(begin, reading.at, changes));
        let closed = self.intervals.iter().filter(|interval| open.is_some() && reading.at - interval.end < length);
        let age = |at: Instant| (reading.at - at).as_secs_f64();
        let is_wanted = |workload: &str| wanted.is_none_or(|wanted| wanted == workload);

        let mut workloads = BTreeMap::<String, Tallies>::new();
        let mut window_seconds = 0.0;
        for interval in closed.chain(&open) {
            window_seconds = age(interval.begin).max(window_seconds);
            for change in &interval.changes {
                let workload = topic::workload(&change.labels);
                // Pings are the node's, and may explain the trouble of any workload.
                if is_wanted(&workload) || change.signal == Signal::Pings {
                    change.add_to(workloads.entry(workload).or_default(), age(interval.end));
                }
                if let Some((target, topic)) = topic::refusing_service(change.signal, &change.labels)
                    && is_wanted(&target)
                {
                    workloads.entry(target).or_default().add(topic, &change.tally(age(interval.end)));
                }
            }
        }
        v1::Activity {
            window_seconds,
            increases: workloads.into_iter().flat_map(|(name, tallies)| tallies.into_increases(name)).collect(),
            lacks_probes: reading.series.iter().find_map(topic::lacks_probes).unwrap_or(false),
            signals: String::new(),
        }
    }

    /// Returns the signals up to a reading that is not recorded, and its time on their clock.
    #[must_use]
    pub fn signals(&self, reading: &Reading) -> (Signals, Seconds) {
        let mut signals = self.signals.clone();
        if let Some((begin, changes)) = self.changes_until(reading) {
            add_signals(&mut signals, self.seconds(begin), &changes);
        }
        (signals, self.seconds(reading.at))
    }

    /// Adds the requests that a container has received since the latest recorded reading.
    pub fn add_replica(&mut self, workload: String, name: &str, before: v1::ServedTotals, after: v1::ServedTotals) {
        if let Some(at) = self.latest.map(|(at, _)| self.seconds(at)) {
            self.signals.of(workload).add_replica(at, name, before, after);
        }
    }

    /// Returns the time on the clock of the signals, with its fraction of a second.
    #[must_use]
    pub fn uptime(&self, time: Instant) -> Duration {
        self.origin.map_or(Duration::ZERO, |origin| time - origin)
    }

    fn seconds(&self, time: Instant) -> Seconds {
        self.uptime(time).as_secs() as Seconds
    }

    /// Returns the time of the latest recorded reading, and the changes since then; `None` if there is no recent one.
    fn changes_until(&self, reading: &Reading) -> Option<(Instant, Vec<Change>)> {
        let (begin, was_complete) = self.latest.filter(|(at, _)| reading.at - *at <= MAX_PAUSE)?;
        let now = reading.at - self.origin?;
        let seconds = (reading.at - begin).as_secs_f64();
        let changes = reading.signals().filter_map(|(signal, series)| {
            if let Measurement::Gauge(level) = series.value {
                return Change::of_level(signal, &series.labels, level, seconds);
            }
            let Increase { labels, amount, durations } = self.baselines.increase(series, was_complete, now)?;
            Some(Change { signal, labels, amount, out_of: 0.0, durations })
        });
        let mut changes = changes.collect();
        if self.intervals.len() < BACKLOG_INTERVALS {
            self.drop_backlog(&mut changes);
        }
        Some((begin, changes))
    }

    /// Drops failures by name that outnumber the failed queries in the window. The kernel counts a query at once, but
    /// it takes an agent to count it by name, so a new one catches up on all the time without one.
    fn drop_backlog(&self, changes: &mut Vec<Change>) {
        let account =
            |change: &Change| (topic::workload(&change.labels), Topic::new(change.signal, &change.labels).fault);
        let mut unnamed = HashMap::<_, f64>::new();
        for change in self.intervals.iter().flat_map(|interval| &interval.changes).chain(changes.iter()) {
            match change.signal {
                Signal::Queries => *unnamed.entry(account(change)).or_default() += change.amount,
                Signal::NameFailures => *unnamed.entry(account(change)).or_default() -= change.amount,
                _ => {}
            }
        }
        changes.retain(|change| change.signal != Signal::NameFailures || unnamed[&account(change)] >= 0.0);
    }
}

fn add_signals(signals: &mut Signals, at: Seconds, changes: &[Change]) {
    for Change { signal, labels, amount, durations, .. } in
        changes.iter().filter(|change| ServiceSignals::follows(change.signal))
    {
        let increase = Increase { labels: labels.clone(), amount: *amount, durations: durations.clone() };
        signals.of(topic::workload(labels)).add(at, *signal, &Topic::new(*signal, labels), &increase);
    }
}

/// Relates each time of waiting in an interval to the time that its workload had, and drops the changes that say
/// nothing. The kernel adds up the times of replicas and threads, so they may exceed the interval.
fn weigh_waiting(mut changes: Vec<Change>, seconds: f64) -> Box<[Change]> {
    let mut workloads = HashMap::<String, Spent>::new();
    for change in &changes {
        let (elapsed, preempted) = match change.signal {
            Signal::Running => (seconds, 0.0),
            Signal::Throttled => (0.0, 0.0),
            Signal::Preempted => (0.0, change.amount),
            _ => continue,
        };
        let spent = workloads.entry(topic::workload(&change.labels)).or_default();
        spent.elapsed += elapsed;
        spent.runnable += change.amount;
        spent.preempted += preempted;
    }
    changes.retain_mut(|change| match change.signal {
        // The signals have these, and no finding needs them.
        Signal::Running | Signal::RouteRequests | Signal::RouteDurations => false,
        Signal::Throttled | Signal::Preempted | Signal::Pressure => {
            let spent = workloads.get(&topic::workload(&change.labels)).copied().unwrap_or_default();
            // The neighbours divide the time among them, so that their sum has it once.
            let part = if change.signal == Signal::Preempted { change.amount / spent.preempted } else { 1.0 };
            change.out_of = part * seconds.max(spent.elapsed).max(spent.runnable);
            change.amount >= MIN_WAITING * change.out_of
        }
        _ => true,
    });
    changes.into()
}

// === impl Interval ===

impl Interval {
    fn new(begin: Instant, end: Instant, changes: Vec<Change>) -> Self {
        Self { begin, end, changes: weigh_waiting(changes, (end - begin).as_secs_f64()) }
    }

    fn memory_size(&self) -> usize {
        self.changes.iter().map(|change| size_of::<Change>() + change.durations.heap_size()).sum()
    }
}

// === impl Change ===

impl Change {
    /// Returns the change of an interval that ends with a gauge at this level, if that is high.
    fn of_level(signal: Signal, labels: &Labels, level: f64, seconds: f64) -> Option<Self> {
        let high = match signal {
            Signal::DiskUsage => NEARLY_FULL,
            Signal::AcceptWait => LONG_ACCEPT_WAIT,
            Signal::OpenConnections => MANY_CONNECTIONS,
            // These two are numbers, not shares.
            Signal::OverdueCalls | Signal::Containers => 1.0,
            _ => NEAR_LIMIT,
        };
        (level >= high).then(|| Self {
            signal,
            labels: labels.clone(),
            amount: level * seconds,
            out_of: seconds,
            durations: Distribution::EMPTY,
        })
    }

    fn tally(&self, age: f64) -> Tally {
        Tally { amount: self.amount, out_of: self.out_of, first_age: age, last_age: age, ..Tally::EMPTY }
    }

    /// Adds it to the sums of its topic. Slow operations get a topic of their own, so that they have their own ages.
    fn add_to(&self, tallies: &mut Tallies, age: f64) {
        let mut topic = Topic::new(self.signal, &self.labels);
        // Apart from the minutes before and from other nodes, whose mean would hide it.
        if self.signal == Signal::DiskUsage && self.amount >= FULL * self.out_of {
            "full".clone_into(&mut topic.fault);
        }
        let tally = self.tally(age);
        if self.durations == Distribution::EMPTY {
            return tallies.add(topic, &tally);
        }
        let (fast, slow) = self.durations.split(topic.slow_from());
        for (fault, durations) in [("", fast), (SLOW, slow)].into_iter().filter(|(_, part)| part.count() > 0) {
            let topic = Topic { fault: fault.to_owned(), ..topic.clone() };
            tallies.add(topic, &Tally { amount: durations.count() as f64, durations, ..tally });
        }
    }
}
