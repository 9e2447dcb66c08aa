//! Prometheus's text format 0.0.4, and OpenMetrics 1.0.0 (<https://prometheus.io/docs/specs/om/open_metrics_spec/>).

use std::io::{self, Write as _};

use crate::{
    exemplar::Exemplar,
    family::{Distribution, Family, Value},
    labels::Labels,
    table::{Kind, Metric},
};

/// The buffer of lines is flushed when it reaches this many bytes.
const PART: usize = 16 << 10;

/// The two text formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Syntax {
    /// Prometheus's.
    Classic,
    /// With exemplars and start times.
    OpenMetrics,
}

impl Syntax {
    /// Returns the name and description of a metric's HELP and TYPE lines.
    fn header(self, metric: &Metric) -> (&'static str, String) {
        match self {
            Self::Classic => (metric.name, escape_help(metric.help)),
            Self::OpenMetrics => {
                let is_counter = metric.kind == Kind::Counter;
                let name = metric.name.strip_suffix("_total").filter(|_| is_counter).unwrap_or(metric.name);
                (name, escape_label(metric.help))
            }
        }
    }
}

pub(super) fn encode(families: &[Family], syntax: Syntax, to: &mut impl io::Write) -> io::Result<()> {
    let mut lines = Lines::default();
    for family in families {
        let metric = family.metric;
        debug_assert!(metric.kind != Kind::Histogram || !metric.buckets.is_empty());
        let (header, help) = syntax.header(metric);
        writeln!(lines.out, "# HELP {header} {help}\n# TYPE {header} {}", metric.kind)?;
        let bounds = metric.buckets.iter().chain([&f64::INFINITY]);
        let bounds: Vec<_> =
            bounds.map(|bound| InlineString::new(&format!("le=\"{}\"}} ", number_as_float(*bound)))).collect();
        family.each(|point| -> io::Result<()> {
            write_labels(&mut lines.labels, &point.labels);
            match &point.value {
                Value::Number(value) => lines.sample(metric.name, "", *value),
                Value::Histogram(histogram) => lines.histogram(metric, &bounds, histogram, syntax),
            }
            if syntax == Syntax::OpenMetrics
                && let Some(start) = point.start.since_epoch()
            {
                lines.begin(header, "_created");
                writeln!(lines.out, "{}.{:03}", start.as_secs(), start.subsec_millis())?;
            }
            if lines.out.len() >= PART {
                to.write_all(&lines.out)?;
                lines.out.clear();
            }
            Ok(())
        })?;
    }
    if syntax == Syntax::OpenMetrics {
        writeln!(lines.out, "# EOF")?;
    }
    to.write_all(&lines.out)
}

/// Formats samples. A large cluster has millions of lines: all that they share is formatted once, and nothing is
/// allocated for them.
#[derive(Default)]
struct Lines {
    out: Vec<u8>,
    /// Those of the current series, without braces.
    labels: String,
    /// Beginning of the lines of the current series' buckets.
    start: String,
    counts: Vec<u64>,
}

impl Lines {
    fn push(&mut self, text: &str) {
        self.out.extend_from_slice(text.as_bytes());
    }

    /// Writes a line up to its value.
    fn begin(&mut self, name: &str, suffix: &str) {
        self.push(name);
        self.push(suffix);
        if !self.labels.is_empty() {
            self.push("{");
            self.out.extend_from_slice(self.labels.as_bytes());
            self.push("}");
        }
        self.push(" ");
    }

    fn sample(&mut self, name: &str, suffix: &str, value: f64) {
        self.begin(name, suffix);
        // Most are counts, and integers are formatted several times as fast.
        let integer = value as u64;
        if value < 1e15 && integer as f64 == value {
            self.push(itoa::Buffer::new().format(integer));
        } else {
            self.push(&number(value));
        }
        self.push("\n");
    }

    /// `bounds` has the label `le` of each bucket, and what follows it up to the value.
    fn histogram(&mut self, metric: &Metric, bounds: &[InlineString], histogram: &Distribution, syntax: Syntax) {
        let exemplars = histogram.exponential().map(|native| &native.exemplars);
        let exemplars = exemplars.filter(|_| syntax == Syntax::OpenMetrics);
        self.start.clear();
        self.start.extend([metric.name, "_bucket{", &self.labels, if self.labels.is_empty() { "" } else { "," }]);
        let (mut lower, mut count, mut digits) = (f64::NEG_INFINITY, 0, InlineString::new("0"));
        for ((bound, cumulative), le) in histogram.buckets(metric, &mut self.counts).zip(bounds) {
            if cumulative != count {
                (count, digits) = (cumulative, InlineString::new(itoa::Buffer::new().format(cumulative)));
            }
            self.out.extend_from_slice(self.start.as_bytes());
            le.append_to(&mut self.out);
            digits.append_to(&mut self.out);
            if let Some(exemplar) = exemplars.and_then(|exemplars| exemplars.of_bucket(lower, bound)) {
                self.out.extend_from_slice(exemplar_suffix(exemplar).as_bytes());
            }
            self.out.push(b'\n');
            lower = bound;
        }
        self.sample(metric.name, "_sum", histogram.sum());
        self.begin(metric.name, "_count");
        digits.append_to(&mut self.out);
        self.push("\n");
    }
}

/// A short string in a fixed-size array: a number with a few characters around it. Copying the whole array is faster
/// than a `memcpy` of variable length.
struct InlineString {
    bytes: [u8; 32],
    length: usize,
}

impl InlineString {
    /// `text` has at most 32 bytes; the longest `f64` has 24.
    fn new(text: &str) -> Self {
        let mut bytes = [0; 32];
        bytes[..text.len()].copy_from_slice(text.as_bytes());
        Self { bytes, length: text.len() }
    }

    fn append_to(&self, out: &mut Vec<u8>) {
        let end = out.len() + self.length;
        out.extend_from_slice(&self.bytes);
        out.truncate(end);
    }
}

/// Formats an exemplar as OpenMetrics has it at the end of a bucket's line.
fn exemplar_suffix(exemplar: &Exemplar) -> String {
    let Exemplar { value, trace_id, span_id, .. } = exemplar;
    let at = exemplar.since_epoch();
    let (seconds, millis) = (at.as_secs(), at.subsec_millis());
    format!(" # {{trace_id=\"{trace_id}\",span_id=\"{span_id}\"}} {value} {seconds}.{millis:03}")
}

/// Replaces `out` by labels, without the braces around them.
fn write_labels(out: &mut String, labels: &Labels) {
    out.clear();
    let needs_escapes = labels.has_byte(|byte| matches!(byte, b'\\' | b'\n' | b'"'));
    for (name, value) in labels.iter() {
        if !out.is_empty() {
            out.push(',');
        }
        out.push_str(name);
        out.push_str("=\"");
        if needs_escapes {
            out.push_str(&escape_label(value));
        } else {
            out.push_str(value);
        }
        out.push('"');
    }
}

fn escape_help(text: &str) -> String {
    text.replace('\\', r"\\").replace('\n', r"\n")
}

fn escape_label(text: &str) -> String {
    escape_help(text).replace('"', "\\\"")
}

fn number(value: f64) -> String {
    if value.is_nan() {
        "NaN".to_owned()
    } else if value.is_infinite() {
        if value > 0.0 { "+Inf" } else { "-Inf" }.to_owned()
    } else {
        value.to_string()
    }
}

/// Formats a bucket's bound as Prometheus does when it reads the protobuf format (Go's `%g`, always a float), so that
/// both formats produce the same series.
fn number_as_float(value: f64) -> String {
    if value.is_infinite() {
        return number(value);
    }
    let exponent = if value == 0.0 { 0 } else { value.abs().log10().floor() as i32 };
    if (-5..21).contains(&exponent) && exponent > -5 {
        let plain = value.to_string();
        return if plain.contains('.') { plain } else { format!("{plain}.0") };
    }
    let scientific = format!("{value:e}");
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let (sign, digits) = exponent.strip_prefix('-').map_or(('+', exponent), |digits| ('-', digits));
    format!("{mantissa}e{sign}{digits:0>2}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_bounds_are_formatted_like_prometheus() {
        for (bound, text) in [
            (f64::INFINITY, "+Inf"),
            (1.0, "1.0"),
            (0.5, "0.5"),
            (512.0, "512.0"),
            (0.0009765625, "0.0009765625"),
            (0.0001220703125, "0.0001220703125"),
            (0.000030517578125, "3.0517578125e-05"),
            (0.00006103515625, "6.103515625e-05"),
            (0.00001, "1e-05"),
            (0.00005, "5e-05"),
            (0.0001, "0.0001"),
        ] {
            assert_eq!(number_as_float(bound), text);
        }
    }
}
