//! The part of a service's log that is read for a cause.
//!
//! It is the tail of a few containers' logs, from two minutes before the onset. A tail may be cut off later than that. Then
//! the time before the cut is unknown rather than silent, and is left out for all containers: otherwise each line of a busy
//! container would look new.

use std::time::{Duration, SystemTime};

use pbjson_types::Timestamp;
use warren_masking::Mask;
use warren_proto::v1;

use super::{RECENT, frequent_since, targets::without_ids};

/// The time before an onset that shows which lines are usual: as long as the steps of signals are kept.
const BEFORE: Duration = Duration::from_secs(120);

/// The lines around an onset. Times are since the Unix epoch.
#[derive(Debug)]
pub struct LogSample {
    now: Duration,
    onset: Duration,
    /// From when no container's lines were cut off.
    whole_since: Duration,
    /// With their ages.
    lines: Vec<(Duration, String)>,
}

impl LogSample {
    /// The number of a service's containers to read. Replicas mostly fail alike, and one that is named is read first.
    pub const CONTAINERS: usize = 4;
    /// The number of lines to read of each: three minutes at ten lines a second.
    pub const TAIL: u32 = 2000;
    /// Maximum bytes of a line: a few lines on a terminal or a phone.
    pub const WIDTH: usize = 300;
    /// How long to wait for them, which somebody at a terminal does too. The cause is named even without.
    pub const TIMEOUT: Duration = Duration::from_secs(3);

    /// Begins an empty sample. Without an onset, it assumes one a minute ago.
    #[must_use]
    pub fn new(onset: Option<Timestamp>, now: SystemTime) -> Self {
        /// How much later than its first log line an onset may be: a report, and the rounding to a step.
        const DELAY: Duration = Duration::from_secs(4);
        let now = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let onset = onset.map_or(now.saturating_sub(RECENT), |onset| since_epoch(onset).saturating_sub(DELAY));
        Self { now, onset, whole_since: Duration::ZERO, lines: Vec::new() }
    }

    /// Returns the time from which to read.
    #[must_use]
    pub fn begin(&self) -> Timestamp {
        Timestamp { seconds: self.onset.saturating_sub(BEFORE).as_secs() as i64, nanos: 0 }
    }

    /// Returns what a sample keeps of a line: its beginning, without secrets and the IDs in requests.
    #[must_use]
    pub fn excerpt(line: v1::LogLine, mask: &Mask) -> v1::LogLine {
        let masked = mask.apply(&line.text);
        let text = without_ids(&String::from_utf8_lossy(&masked));
        v1::LogLine { text: text[..text.floor_char_boundary(Self::WIDTH)].into(), ..line }
    }

    /// Adds the [excerpts](Self::excerpt) of a container's last lines.
    pub fn add(&mut self, lines: &[v1::LogLine], created_at: Option<Timestamp>) {
        let begin = since_epoch(self.begin());
        for line in lines {
            let time = since_epoch(line.time.unwrap_or_default());
            let text = if time < begin { String::new() } else { String::from_utf8_lossy(&line.text).into_owned() };
            self.lines.push((self.now.saturating_sub(time.max(begin)), text));
        }
        if lines.len() >= Self::TAIL as usize {
            self.whole_since = self.whole_since.max(since_epoch(lines[0].time.unwrap_or_default()));
        } else if let Some(created_at) = created_at {
            // An empty line shows for how long it was silent before.
            self.lines.push((self.now.saturating_sub(since_epoch(created_at).max(begin)), String::new()));
        }
    }

    /// Returns the lines that are new or more frequent since the onset.
    #[must_use]
    pub fn frequent(mut self, service: &str) -> Vec<v1::FrequentLogLine> {
        self.lines.retain(|(age, _)| *age <= self.now.saturating_sub(self.whole_since.min(self.onset)));
        let lines = frequent_since(&self.lines, self.now.saturating_sub(self.onset));
        Vec::from_iter(lines.into_iter().map(|line| v1::FrequentLogLine {
            service: service.to_owned(),
            count: line.count as u32,
            text: line.text.trim().to_owned(),
        }))
    }
}

fn since_epoch(time: Timestamp) -> Duration {
    Duration::from_secs(time.seconds.max(0) as u64) + Duration::from_nanos(time.nanos.max(0) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_masked_before_it_is_shortened() {
        let start = "x".repeat(LogSample::WIDTH - 20);
        let line = v1::LogLine { text: format!("{start} mysql://app:swordfish@db").into(), ..Default::default() };
        assert_eq!(LogSample::excerpt(line, &Mask::default()).text, format!("{start} mysql://app:(hidden").as_bytes());
    }

    #[test]
    fn a_line_is_new_after_a_silence_but_not_in_a_new_container() {
        let at = |seconds| Some(Timestamp { seconds, nanos: 0 });
        let lines =
            [900, 901, 902].map(|time| v1::LogLine { time: at(time), text: b"waiting".into(), ..Default::default() });
        for (created_at, found) in [(0, 1), (899, 0)] {
            let mut sample = LogSample::new(at(900), SystemTime::UNIX_EPOCH + Duration::from_secs(910));
            sample.add(&lines, at(created_at));
            assert_eq!(sample.frequent("web").len(), found);
        }

        let mut sample = LogSample::new(at(900), SystemTime::UNIX_EPOCH + Duration::from_secs(910));
        sample.add(&[], at(0));
        sample.add(&vec![lines[0].clone(); LogSample::TAIL as usize], at(0));
        assert_eq!(sample.frequent("web"), [], "the past of a busy replica is unknown");
    }
}
