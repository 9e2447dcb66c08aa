mod messages;

use messages::MetricFamily;
use proptest::prelude::*;
use prost::Message as _;

use super::{Format, protobuf::spans};
use crate::{
    Exemplars,
    exemplar::tests::exemplar,
    family::{Family, assemble},
    series::{Exponential, Measurement, Series},
};

/// `Accept` headers of Prometheus 2.42, with and without native histograms.
const ACCEPT_NATIVE: &str = "application/vnd.google.protobuf;proto=io.prometheus.client.MetricFamily;encoding=delimited,\
    application/openmetrics-text;version=1.0.0;q=0.8,text/plain;version=0.0.4;q=0.5,*/*;q=0.1";
const ACCEPT_TEXT: &str = "application/openmetrics-text;version=1.0.0,text/plain;version=0.0.4;q=0.5,*/*;q=0.1";

#[test]
fn protobuf_is_served_only_on_request() {
    assert_eq!(Format::negotiate(ACCEPT_NATIVE, true), Format::Protobuf);
    assert_eq!(Format::negotiate(ACCEPT_NATIVE, false), Format::OpenMetrics);
    assert_eq!(Format::negotiate(ACCEPT_TEXT, true), Format::OpenMetrics);
    for text in ["", "text/html, */*;q=0.8", "application/openmetrics-text;version=0.0.1,text/plain;q=0.5"] {
        assert_eq!(Format::negotiate(text, true), Format::Text, "{text}");
    }
}

fn encode(families: &[Family], format: Format) -> Vec<u8> {
    let mut bytes = Vec::new();
    format.encode(families, &mut bytes).expect("in memory");
    bytes
}

fn text(families: &[Family], format: Format) -> String {
    String::from_utf8(encode(families, format)).expect("text")
}

/// Encodes families in protobuf, and decodes the first one.
fn decoded(families: &[Family]) -> MetricFamily {
    MetricFamily::decode_length_delimited(&*encode(families, Format::Protobuf)).expect("valid")
}

fn stop_durations(exemplars: Exemplars) -> Vec<Family> {
    let histogram = Exponential { scale: 3, offset: -1, buckets: vec![2, 0, 1], sum: 3.5, exemplars };
    let series = Series::new(
        "warren_container_stop_duration_seconds",
        &[("source", "kernel"), ("node", "a\"b")],
        Measurement::from(histogram),
    );
    assemble(Vec::new(), vec![series], [], |metric| metric.name == "warren_container_stop_duration_seconds")
}

#[test]
fn text_has_cumulative_buckets_and_escaped_labels() {
    let exemplars = Exemplars::from_iter([exemplar(0.95, 10)]);
    let text = text(&stop_durations(exemplars), Format::Text);
    for line in [
        "# TYPE warren_container_stop_duration_seconds histogram",
        r#"warren_container_stop_duration_seconds_bucket{node="a\"b",source="kernel",le="0.5"} 0"#,
        r#"warren_container_stop_duration_seconds_bucket{node="a\"b",source="kernel",le="1.0"} 2"#,
        r#"warren_container_stop_duration_seconds_bucket{node="a\"b",source="kernel",le="2.0"} 3"#,
        r#"warren_container_stop_duration_seconds_bucket{node="a\"b",source="kernel",le="+Inf"} 3"#,
        r#"warren_container_stop_duration_seconds_sum{node="a\"b",source="kernel"} 3.5"#,
        r#"warren_container_stop_duration_seconds_count{node="a\"b",source="kernel"} 3"#,
    ] {
        assert!(text.lines().any(|l| l == line), "{line} is missing from\n{text}");
    }
}

#[test]
fn openmetrics_has_exemplars_in_the_buckets_that_contain_them() {
    let exemplars = Exemplars::from_iter([exemplar(0.95, 10), exemplar(1.25, 12), exemplar(600.0, 11)]);
    let text = text(&stop_durations(exemplars), Format::OpenMetrics);
    let with_exemplar: Vec<_> = text.lines().filter(|line| line.contains(" # ")).collect();
    let ids = r#"trace_id="0000000000000000000000000000000a",span_id="000000000000000b""#;
    let bucket = r#"warren_container_stop_duration_seconds_bucket{node="a\"b",source="kernel","#;
    assert_eq!(
        with_exemplar,
        [
            format!("{bucket}le=\"1.0\"}} 2 # {{{ids}}} 0.95 10.000"),
            format!("{bucket}le=\"2.0\"}} 3 # {{{ids}}} 1.25 12.000"),
            format!("{bucket}le=\"+Inf\"}} 3 # {{{ids}}} 600 11.000"),
        ]
    );
    assert!(text.ends_with("\n# EOF\n"), "{text}");
}

#[test]
fn openmetrics_declares_counters_without_their_suffix() {
    let text = text(&assemble(Vec::new(), Vec::new(), [], |_| true), Format::OpenMetrics);
    let mut declared = std::collections::HashSet::new();
    for line in text.lines().filter_map(|line| line.strip_prefix("# TYPE ")) {
        let (name, kind) = line.split_once(' ').expect("a name and a type");
        assert!(declared.insert(name), "{name} is declared twice");
        assert!(kind != "counter" || !name.ends_with("_total"), "{name}");
    }
    assert!(text.contains("\n# TYPE process_cpu_seconds counter\nprocess_cpu_seconds_total 0\n"), "{text}");
}

#[test]
fn protobuf_has_exemplars_of_classic_buckets_and_of_the_native_histogram() {
    let histogram = |exemplars: &[crate::Exemplar]| {
        let family = decoded(&stop_durations(exemplars.iter().copied().collect()));
        family.metric[0].histogram.clone().expect("a histogram")
    };
    let without = histogram(&[]);
    let with = histogram(&[exemplar(0.95, 10), exemplar(600.0, 11)]);
    let shown = with.bucket.iter().filter_map(|bucket| Some((bucket.upper_bound, bucket.exemplar.as_ref()?.value)));
    assert_eq!(shown.collect::<Vec<_>>(), [(1.0, 0.95), (f64::INFINITY, 600.0)]);
    assert_eq!(with.exemplars.iter().map(|exemplar| exemplar.value).collect::<Vec<_>>(), [0.95, 600.0]);
    let first = &with.exemplars[0];
    assert_eq!(first.timestamp.map(|at| at.seconds), Some(10));
    assert_eq!((&*first.label[0].name, &*first.label[1].name), ("trace_id", "span_id"));
    // Without an exemplar, the infinite bucket is not needed.
    assert_eq!(without.bucket.len() + 1, with.bucket.len());
}

#[test]
fn native_histogram_buckets_add_up_to_the_count() {
    let family = decoded(&stop_durations(Exemplars::default()));
    let histogram = family.metric[0].histogram.as_ref().expect("a histogram");
    assert_eq!(histogram.schema, 3);
    // OpenTelemetry's buckets -1 and 1 are Prometheus's 0 and 2.
    assert_eq!(histogram.positive_span[0].offset, 0);
    assert_eq!(total(&histogram.positive_delta), histogram.sample_count);
}

#[test]
fn metrics_without_samples_are_declared() {
    let families = assemble(Vec::new(), Vec::new(), [], |_| true);
    let text = text(&families, Format::Text);
    for metric in crate::table::METRICS {
        assert!(text.contains(&format!("# TYPE {} {}", metric.name, metric.kind)), "{}", metric.name);
        if metric.labels.is_empty() {
            assert!(text.contains(&format!("\n{}", metric.name)), "{} has no zero", metric.name);
        }
    }
}

#[test]
fn large_families_have_every_series_with_only_its_own_labels() {
    const NAME: &str = "warren_container_exits_total";
    let series = (0..5000).map(|number| {
        let node = format!("node-{number:04}");
        let labels = [("node", node.as_str()), ("reason", "oom")];
        Series::new(NAME, &labels[..2 - number % 2], Measurement::Counter(number as f64))
    });
    let families = assemble(Vec::new(), series.rev(), [], |metric| metric.name == NAME);
    let family = decoded(&families);
    assert_eq!((family.name.as_str(), family.metric.len()), (NAME, 5000));
    for (number, series) in family.metric.iter().enumerate() {
        assert_eq!((series.label.len(), &series.label[0].value), (2 - number % 2, &format!("node-{number:04}")));
        assert_eq!(series.counter.map(|counter| counter.value), Some(number as f64));
    }
    let text = text(&families, Format::Text);
    let counts = text.lines().skip(2).map(|line| line.rsplit(' ').next().and_then(|count| count.parse().ok()));
    assert!(counts.eq((0..5000).map(Some)));
}

fn total(deltas: &[i64]) -> u64 {
    let mut current = 0;
    deltas
        .iter()
        .map(|delta| {
            current += delta;
            u64::try_from(current).expect("bucket counts are not negative")
        })
        .sum()
}

proptest! {
    #[test]
    fn native_histogram_spans_contain_every_bucket(
        first in -200i32..200,
        counts in prop::collection::vec(prop_oneof![Just(0u64), 1u64..1000], 0..60),
    ) {
        let (spans, deltas) = spans(first, &counts);
        let mut decoded = std::collections::BTreeMap::new();
        let mut deltas = deltas.into_iter();
        let mut index = 0;
        let mut current = 0;
        for span in spans {
            index += span.offset;
            for _ in 0..span.length {
                current += deltas.next().expect("a delta for every bucket");
                if current != 0 { decoded.insert(index, current as u64); }
                index += 1;
            }
        }
        prop_assert!(deltas.next().is_none());
        let expected = (first..).zip(counts).filter(|(_, count)| *count != 0).collect();
        prop_assert_eq!(decoded, expected);
    }
}
