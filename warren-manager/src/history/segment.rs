//! What a leader has recorded between two saves, and its bytes.
//!
//! No increase is in two segments, so they add up in any order. Each must be loaded only once.

use std::{
    io::{self, BufReader, BufWriter},
    ops::Range,
    sync::Arc,
};

use serde::{Deserialize, Serialize};
use warren_findings::UsualValues;
use warren_proto::v1;

use super::{
    archive::{Millis, Tier, TrackDelta},
    coverage::{MAX_PAUSE, Spans},
    recording::{Handover, Present, Recording, exists, seconds},
    tally::COLUMNS,
};
use crate::ids::NodeId;

const KIND: &[u8; 8] = b"WRNHIST1";
const COMPRESSION_LEVEL: i32 = 1;

/// The measurements and events of a few minutes. A new field needs `#[serde(default)]`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Segment {
    /// When its manager led, on the clock of that manager's history.
    period: Range<Millis>,
    /// Milliseconds by which the wall clock was ahead of that clock.
    shift: i64,
    tracks: Vec<TrackDelta>,
    /// Whether the fine steps were too large to save.
    is_coarse: bool,
    coverage: [Vec<Range<Millis>>; 3],
    silences: Vec<(NodeId, Range<Millis>)>,
    #[serde(default)]
    usual: UsualValues,
    handover: Option<Handover>,
    pub(crate) events: Vec<Arc<v1::Event>>,
}

// === impl Segment ===

impl Segment {
    /// Returns at most `max_size` bytes, if necessary without the handover, and then the fine steps and usual values.
    pub(crate) fn encode(mut self, cluster: &str, max_size: usize) -> io::Result<Vec<u8>> {
        let mut writer = BufWriter::new(zstd::Encoder::new(Vec::new(), COMPRESSION_LEVEL)?);
        serde_json::to_writer(&mut writer, &self)?;
        let bytes = warren_durable::pack(KIND, &head(cluster), &writer.into_inner()?.finish()?);
        if bytes.len() <= max_size {
            return Ok(bytes);
        }
        if self.handover.take().is_some() {
            return self.encode(cluster, max_size);
        }
        if self.is_coarse {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.is_coarse = true;
        self.usual = UsualValues::default();
        self.tracks.iter_mut().for_each(TrackDelta::coarsen);
        self.encode(cluster, max_size)
    }

    /// Checks that bytes are an intact segment of a cluster, and returns their compressed part.
    pub(crate) fn check<'a>(cluster: &str, bytes: &'a [u8]) -> io::Result<&'a [u8]> {
        let (found, body) = warren_durable::unpack(KIND, bytes).map_err(io::Error::other)?;
        if found == head(cluster) { Ok(body) } else { Err(io::Error::other("it is of another cluster or format")) }
    }

    pub(crate) fn decode(cluster: &str, bytes: &[u8]) -> io::Result<Self> {
        Ok(serde_json::from_slice(&zstd::decode_all(Self::check(cluster, bytes)?)?)?)
    }

    /// Skips the rest, for which only a leader spends memory.
    pub(crate) fn decode_handover(cluster: &str, bytes: &[u8]) -> io::Result<Option<Handover>> {
        #[derive(Deserialize)]
        struct Part {
            handover: Option<Handover>,
        }
        let json = BufReader::new(zstd::Decoder::new(Self::check(cluster, bytes)?)?);
        Ok(serde_json::from_reader::<_, Part>(json)?.handover)
    }
}

/// A release with other columns would misread the frames.
fn head(cluster: &str) -> Vec<u8> {
    format!("{cluster} {COLUMNS}").into_bytes()
}

// === impl Recording ===

impl Recording {
    /// Returns what was recorded since the last call, if this manager has led. `is_last` says that it leads no longer.
    pub(super) fn take_segment(&mut self, present: Present<'_>, is_last: bool) -> Option<Segment> {
        let (_, end) = self.led.filter(|(_, at)| *at > self.saved_until || self.is_closed)?;
        let period = self.saved_until.max(self.leads_since)..end;
        self.saved_until = end;
        let mut silences = Vec::new();
        for node in present.state.nodes() {
            for span in self.silences(present, node).within(0..end) {
                let may_be_filled = !is_last && span.end == end && end - span.start <= MAX_PAUSE;
                if span.end > period.start && !may_be_filled {
                    silences.push((node.id.clone(), span));
                }
            }
        }
        Some(Segment {
            period,
            shift: present.shift,
            tracks: self.archive.take_unsaved(present.now),
            is_coarse: false,
            coverage: self.coverage().map(Spans::take_unsaved),
            silences,
            usual: self.signals.usual_values(),
            handover: self.hand_over(present),
            events: Vec::new(),
        })
    }

    /// Adds the measurements of another process.
    pub(super) fn load_segment(&mut self, Present { state, now, shift }: Present<'_>, segment: Segment) {
        // In whole steps, so that amounts stay with the times that cover them.
        let step = Tier::Fine.step() as i64;
        let offset = (segment.shift - shift) / step * step;
        let own_time = |time: Millis| time.saturating_add_signed(offset).min(now);
        let own_span = |span: Range<Millis>| own_time(span.start)..own_time(span.end);

        // The latest segment comes first. Older ones have signals that are gone.
        if own_time(segment.period.end) + Tier::Fine.retention() > now {
            self.signals.adopt(segment.usual, seconds(now));
        }
        if segment.is_coarse {
            self.archive.evict_fine(own_time(segment.period.end), now);
        }
        for delta in segment.tracks.into_iter().filter(|delta| exists(state, &delta.entity)) {
            self.archive.load(delta, now, own_time);
        }
        for (spans, saved) in self.coverage().into_iter().zip(segment.coverage) {
            saved.into_iter().for_each(|span| spans.load(own_span(span)));
        }
        for (node, span) in segment.silences {
            self.nodes.entry(node).or_default().silences.load(own_span(span));
        }
        self.loaded.load(own_span(segment.period));
    }

    fn coverage(&mut self) -> [&mut Spans; 3] {
        [&mut self.with_telemetry, &mut self.with_probes, &mut self.with_usage]
    }
}
