//! Stacks in metrics and spans. Components count by qualified names like `prod/web`; they are exported as the name and
//! the stack, which is absent for `default`.

use opentelemetry_proto::tonic::{
    common::v1::{AnyValue, KeyValue, any_value::Value},
    trace::v1::Span,
};
use warren_spec::Stack;

use crate::{labels::Labels, table};

const LABEL: &str = "stack";
/// The attribute of spans that holds the stack.
pub const ATTRIBUTE: &str = "warren.stack";
/// Attributes of spans that are recorded with qualified names.
const QUALIFIED_ATTRIBUTES: [&str; 2] = ["warren.service", "warren.container"];

/// Returns how the series of the stack `own` name another service: `db` within the stack, else `prod/db` or
/// `default/db`. [`Stack::resolve`] is the inverse.
#[must_use]
pub fn relative_name(own: &Stack, qualified: &str) -> String {
    let (stack, name) = Stack::split(qualified);
    if stack == *own { name.to_owned() } else { format!("{stack}/{name}") }
}

/// Splits the qualified name of the object that a series is about. Returns `None` if the labels stay as they are.
pub(crate) fn split_labels(metric: &str, labels: &Labels) -> Option<Labels> {
    if !labels.has_byte(|byte| byte == b'/') || labels.get(LABEL).is_some() {
        return None;
    }
    let object = *table::find(metric)?.labels.iter().skip_while(|label| **label != LABEL).nth(1)?;
    let (stack, name) = Stack::split(labels.get(object)?);
    let others = labels.iter().filter(|(label, _)| *label != object);
    (!stack.is_default()).then(|| others.chain([(LABEL, stack.as_str()), (object, name)]).collect())
}

/// Splits the qualified names of a span's service and container.
pub(crate) fn split_attributes(span: &mut Span) {
    let mut found = None;
    for attribute in span.attributes.iter_mut().filter(|it| QUALIFIED_ATTRIBUTES.contains(&it.key.as_str())) {
        if let Some(AnyValue { value: Some(Value::StringValue(qualified)) }) = &mut attribute.value
            && let (stack, name) = Stack::split(qualified)
            && !stack.is_default()
        {
            (*qualified, found) = (name.to_owned(), Some(stack));
        }
    }
    span.attributes.extend(found.map(|stack| attribute(ATTRIBUTE, stack.as_str())));
}

pub(crate) fn attribute(key: &str, value: &str) -> KeyValue {
    let value = Some(AnyValue { value: Some(Value::StringValue(value.to_owned())) });
    KeyValue { key: key.to_owned(), value, ..Default::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_object_of_a_series_is_split() {
        let labels = |text: &str| text.split(' ').filter_map(|label| label.split_once('=')).collect::<Labels>();
        for (metric, recorded, exported) in [
            ("tcp_connects_total", "service=prod/web peer=ops/db", Some("stack=prod service=web peer=ops/db")),
            ("ingress_requests_total", "backend=prod/web", Some("stack=prod backend=web")),
            ("certificate_lifetime_seconds", "name=prod/tls.pem", Some("stack=prod name=tls.pem")),
            ("tcp_connects_total", "service=web peer=ops/db", None),
            ("tcp_connects_total", "stack=ops service=prod/web", None),
            ("dns_name_failures_total", "workload=a/b name=c/d", None),
            ("probe_runs_total", "program=a/b", None),
        ] {
            assert_eq!(split_labels(&format!("warren_{metric}"), &labels(recorded)), exported.map(labels));
        }
    }

    #[test]
    fn each_metric_of_an_object_has_its_stack() {
        for metric in table::METRICS {
            let object = metric.labels.iter().position(|label| ["service", "backend", "name"].contains(label));
            let stack = metric.labels.iter().position(|label| *label == LABEL);
            assert_eq!(stack.map(|at| at + 1), object, "{}", metric.name);
        }
    }

    #[test]
    fn spans_have_a_stack_unless_it_is_default() {
        let span = |text: &str| {
            let attributes = text.split(' ').filter_map(|attribute| attribute.split_once('='));
            Span { attributes: attributes.map(|(key, value)| attribute(key, value)).collect(), ..Span::default() }
        };
        let mut spans = ["warren.service=prod/web warren.container=prod/web-1", "warren.service=web x=a/b"].map(span);
        spans.iter_mut().for_each(split_attributes);
        let expected = ["warren.service=web warren.container=web-1 warren.stack=prod", "warren.service=web x=a/b"];
        assert_eq!(spans, expected.map(span));
    }

    #[test]
    fn other_services_are_named_from_within_the_stack() {
        let names = |own: &str| ["prod/db", "db"].map(|name| relative_name(&own.parse().expect("valid"), name));
        assert_eq!(names("prod"), ["db", "default/db"]);
        assert_eq!(names("default"), ["prod/db", "db"]);
    }
}
