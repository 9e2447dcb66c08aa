//! Prometheus's text format 0.0.4, and OpenMetrics 1.0.0 (<https://prometheus.io/docs/specs/om/open_metrics_spec/>).

use std::{fmt::Write as _, io};

use crate::{
    exemplar::Exemplar,
    family::{Family, Value},
    labels::Labels,
    table::{Kind, Metric},
};

/// Number of bytes from which on the lines so far are written.
const PART: usize = 64 << 10;

/// The two text formats. Their samples are the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Syntax {
    /// Prometheus's.
    Classic,
    /// With exemplars.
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
    let mut out = String::new();
    let (mut labels, mut start) = (String::new(), String::new());
    for family in families {
        let name = family.metric.name;
        let (header, help) = syntax.header(family.metric);
        line(&mut out, format_args!("# HELP {header} {help}"));
        line(&mut out, format_args!("# TYPE {header} {}", family.metric.kind));
        // A large cluster has millions of lines: all that they share is formatted once.
        let bounds = family.metric.buckets.iter().chain([&f64::INFINITY]);
        let bounds: Vec<_> = bounds.map(|bound| format!("le=\"{}\"}} ", number_as_float(*bound))).collect();
        for point in &family.points {
            write_labels(&mut labels, &point.labels);
            let (open, close) = if labels.is_empty() { ("", " ") } else { ("{", "} ") };
            match &point.value {
                Value::Number(value) => {
                    out.extend([name, open, &labels, close]);
                    end_with_number(&mut out, *value);
                }
                Value::Histogram(histogram) => {
                    let exemplars = histogram.exponential().map(|native| &native.exemplars);
                    let exemplars = exemplars.filter(|_| syntax == Syntax::OpenMetrics);
                    start.clear();
                    start.extend([name, "_bucket{", &labels, if labels.is_empty() { "" } else { "," }]);
                    let mut lower = f64::NEG_INFINITY;
                    for ((bound, cumulative), le) in histogram.buckets(family.metric).zip(&bounds) {
                        out.push_str(&start);
                        out.push_str(le);
                        out.push_str(itoa::Buffer::new().format(cumulative));
                        if let Some(exemplar) = exemplars.and_then(|exemplars| exemplars.of_bucket(lower, bound)) {
                            out.push_str(&exemplar_suffix(exemplar));
                        }
                        out.push('\n');
                        lower = bound;
                    }
                    out.extend([name, "_sum", open, &labels, close]);
                    end_with_number(&mut out, histogram.sum());
                    out.extend([
                        name,
                        "_count",
                        open,
                        &labels,
                        close,
                        itoa::Buffer::new().format(histogram.count()),
                        "\n",
                    ]);
                }
            }
            if out.len() >= PART {
                to.write_all(out.as_bytes())?;
                out.clear();
            }
        }
        debug_assert!(family.metric.kind != Kind::Histogram || !family.metric.buckets.is_empty());
    }
    if syntax == Syntax::OpenMetrics {
        line(&mut out, format_args!("# EOF"));
    }
    to.write_all(out.as_bytes())
}

/// Formats an exemplar as OpenMetrics has it at the end of a bucket's line.
fn exemplar_suffix(exemplar: &Exemplar) -> String {
    let Exemplar { value, trace_id, span_id, .. } = exemplar;
    let at = exemplar.since_epoch();
    let (seconds, millis) = (at.as_secs(), at.subsec_millis());
    format!(" # {{trace_id=\"{trace_id}\",span_id=\"{span_id}\"}} {value} {seconds}.{millis:03}")
}

fn line(out: &mut String, text: std::fmt::Arguments<'_>) {
    writeln!(out, "{text}").expect("writing to a string cannot fail");
}

/// Replaces `out` by labels, without the braces around them.
fn write_labels(out: &mut String, labels: &Labels) {
    out.clear();
    for (name, value) in labels.iter() {
        if !out.is_empty() {
            out.push(',');
        }
        out.push_str(name);
        out.push_str("=\"");
        if value.bytes().any(|byte| matches!(byte, b'\\' | b'\n' | b'"')) {
            out.push_str(&escape_label(value));
        } else {
            out.push_str(value);
        }
        out.push('"');
    }
}

/// Ends a line with a sample's value.
fn end_with_number(out: &mut String, value: f64) {
    // Most are counts, and integers are formatted several times as fast.
    if (0.0..1e15).contains(&value) && value.fract() == 0.0 {
        out.push_str(itoa::Buffer::new().format(value as u64));
    } else {
        out.push_str(&number(value));
    }
    out.push('\n');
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
