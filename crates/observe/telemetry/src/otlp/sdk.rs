//! Settings of the SDK for traces and logs. It would read most of them itself, but it warns of no invalid value, and
//! takes some that stall it, like a queue of size 0.

use std::time::Duration;

use opentelemetry_sdk::{
    logs,
    trace::{self, Sampler},
};

use super::variables::{Variables, number, one_of, period, positive, timeout};

/// The variables that the SDK does not implement.
const UNSUPPORTED: [&str; 9] = [
    "OTEL_CONFIG_FILE",
    "OTEL_EXPERIMENTAL_CONFIG_FILE",
    "OTEL_ATTRIBUTE_COUNT_LIMIT",
    "OTEL_ATTRIBUTE_VALUE_LENGTH_LIMIT",
    "OTEL_SPAN_ATTRIBUTE_VALUE_LENGTH_LIMIT",
    "OTEL_EVENT_ATTRIBUTE_COUNT_LIMIT",
    "OTEL_LINK_ATTRIBUTE_COUNT_LIMIT",
    "OTEL_LOGRECORD_ATTRIBUTE_COUNT_LIMIT",
    "OTEL_LOGRECORD_ATTRIBUTE_VALUE_LENGTH_LIMIT",
];
/// A share of 1, in the unit of [`SdkSettings::sampled`].
const ALL: u32 = 1_000_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SdkSettings {
    /// Whether spans continue the traces of API callers.
    pub(crate) continues_traces: bool,
    /// The share of traces that are sampled, in billionths.
    sampled: u32,
    /// Whether the decision of a span's parent overrides that.
    follows_parent: bool,
    delay: Option<Duration>,
    queue: usize,
    batch: usize,
}

impl SdkSettings {
    /// `batches` is the prefix of the batch processor's variables. Defaults are those of the specification.
    pub(super) fn read(variables: &mut Variables<'_>, batches: &str) -> Self {
        for name in UNSUPPORTED {
            variables.parse::<()>(name, |_| Err("this variable is not supported".to_owned()));
        }
        // These are only checked here.
        for kind in ["ATTRIBUTE", "EVENT", "LINK"] {
            variables.parse(&format!("OTEL_SPAN_{kind}_COUNT_LIMIT"), number);
        }
        variables.parse(&format!("{batches}_EXPORT_TIMEOUT"), timeout);
        variables.list("OTEL_RESOURCE_ATTRIBUTES", |pair| match pair.find('=') {
            Some(1..) => Ok(()),
            _ => Err("it is not NAME=VALUE; a comma in a value is written as %2C".to_owned()),
        });

        let ratio = variables.parse("OTEL_TRACES_SAMPLER_ARG", share).unwrap_or(ALL);
        let samplers = [
            ("always_on", (ALL, false)),
            ("always_off", (0, false)),
            ("traceidratio", (ratio, false)),
            ("parentbased_always_on", (ALL, true)),
            ("parentbased_always_off", (0, true)),
            ("parentbased_traceidratio", (ratio, true)),
        ];
        let (sampled, follows_parent) =
            variables.parse("OTEL_TRACES_SAMPLER", one_of(&samplers)).unwrap_or((ALL, true));
        // `baggage` has no effect: Warren's own calls forward none.
        let propagators = [("tracecontext", true), ("baggage", false), ("none", false)];
        Self {
            continues_traces: variables.any_in_list("OTEL_PROPAGATORS", &propagators).unwrap_or(true),
            sampled,
            follows_parent,
            delay: variables.parse(&format!("{batches}_SCHEDULE_DELAY"), period),
            queue: variables.parse(&format!("{batches}_MAX_QUEUE_SIZE"), positive).unwrap_or(2048) as usize,
            batch: variables.parse(&format!("{batches}_MAX_EXPORT_BATCH_SIZE"), positive).unwrap_or(512) as usize,
        }
    }

    pub(crate) fn sampler(self) -> Sampler {
        let of_roots = Sampler::TraceIdRatioBased(f64::from(self.sampled) / f64::from(ALL));
        if self.follows_parent { Sampler::ParentBased(Box::new(of_roots)) } else { of_roots }
    }

    pub(crate) fn span_batches(self) -> trace::BatchConfig {
        let config =
            trace::BatchConfigBuilder::default().with_max_queue_size(self.queue).with_max_export_batch_size(self.batch);
        config.with_scheduled_delay(self.delay.unwrap_or(Duration::from_secs(5))).build()
    }

    pub(crate) fn log_batches(self) -> logs::BatchConfig {
        let config =
            logs::BatchConfigBuilder::default().with_max_queue_size(self.queue).with_max_export_batch_size(self.batch);
        config.with_scheduled_delay(self.delay.unwrap_or(Duration::from_secs(1))).build()
    }
}

fn share(value: &str) -> Result<u32, String> {
    match value.parse::<f64>() {
        Ok(share @ 0.0..=1.0) => Ok((share * f64::from(ALL)).round() as u32),
        _ => Err("it is not a number from 0 to 1".to_owned()),
    }
}
