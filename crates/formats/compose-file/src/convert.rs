//! Gives single values their types. Interpolation yields strings, so each type can also be written as one.

use std::net::IpAddr;

use crate::{
    error::Error,
    node::{Node, Value},
    scalar, units,
};

pub(crate) fn text(node: &Node) -> Result<Value, Error> {
    node.require_str().map(|_| node.value.clone())
}

/// Any scalar as a string. Null is empty.
pub(crate) fn scalar(node: &Node) -> Result<Value, Error> {
    match &node.value {
        Value::Null => Ok("".into()),
        Value::Path { .. } => text(node),
        other => scalar::print(other).map(Value::String).ok_or_else(|| node.expected("a string, number or boolean")),
    }
}

pub(crate) fn boolean(node: &Node) -> Result<Value, Error> {
    match scalar::print(&node.value).unwrap_or_default().to_lowercase().as_str() {
        "true" | "yes" | "y" | "on" => Ok(true.into()),
        "false" | "no" | "n" | "off" => Ok(false.into()),
        _ => Err(node.expected("true or false")),
    }
}

fn whole(node: &Node) -> Option<i64> {
    match &node.value {
        Value::String(text) => text.parse().ok(),
        Value::Float(number) => number.to_string().parse().ok(),
        _ => node.as_i64(),
    }
}

pub(crate) fn integer(node: &Node) -> Result<Value, Error> {
    whole(node).map(Value::Integer).ok_or_else(|| node.expected("a whole number"))
}

pub(crate) fn count(node: &Node) -> Result<Value, Error> {
    let count = whole(node).filter(|count| *count >= 0);
    count.map(Value::Integer).ok_or_else(|| node.expected("a whole number of at least 0"))
}

pub(crate) fn between<const MIN: i64, const MAX: i64>(node: &Node) -> Result<Value, Error> {
    let number = whole(node).filter(|number| (MIN..=MAX).contains(number));
    number.map(Value::Integer).ok_or_else(|| node.expected(&format!("a whole number from {MIN} to {MAX}")))
}

/// A number of devices; `all` is -1.
pub(crate) fn device_count(node: &Node) -> Result<Value, Error> {
    let all = node.as_str().is_some_and(|text| text.eq_ignore_ascii_case("all")).then_some(-1);
    all.or_else(|| whole(node)).map(Value::Integer).ok_or_else(|| node.expected("`all` or a whole number"))
}

/// A number with the digits that fit into 32 bits, which is what Compose keeps.
pub(crate) fn float(node: &Node) -> Result<Value, Error> {
    let number = scalar::print(&node.value).and_then(|text| text.parse::<f32>().ok());
    let number = number.filter(|number| number.is_finite()).and_then(|number| number.to_string().parse().ok());
    number.map(Value::Float).ok_or_else(|| node.expected("a number"))
}

pub(crate) fn duration(node: &Node) -> Result<Value, Error> {
    let duration = node.as_str().and_then(units::parse_duration);
    duration.map(Value::Duration).ok_or_else(|| node.expected("a duration such as 30s or 1m30s"))
}

pub(crate) fn bytes(node: &Node) -> Result<Value, Error> {
    let bytes = node.as_str().map_or_else(|| whole(node), units::parse_bytes);
    bytes.map(Value::Bytes).ok_or_else(|| node.expected("a size such as 512m or 2g"))
}

/// Permissions. A string is always octal, a number only with a leading zero.
pub(crate) fn mode(node: &Node) -> Result<Value, Error> {
    let mode = node.as_str().map_or_else(|| node.as_i64()?.try_into().ok(), |text| u32::from_str_radix(text, 8).ok());
    mode.map(Value::Mode).ok_or_else(|| node.expected("a file mode such as 0440"))
}

pub(crate) fn address(node: &Node) -> Result<Value, Error> {
    text_if(node, "an IP address", |text| text.parse::<IpAddr>().is_ok())
}

pub(crate) fn container_name(node: &Node) -> Result<Value, Error> {
    text_if(node, "a name of at least two characters", |text| text.len() >= 2)
}

pub(crate) fn pull_policy(node: &Node) -> Result<Value, Error> {
    if node.as_str() == Some("if_not_present") {
        return Ok("missing".into());
    }
    text_if(node, "always, never, missing, build, refresh, daily, weekly or every_DURATION", |text| {
        matches!(text, "always" | "never" | "missing" | "build" | "refresh" | "daily" | "weekly")
            || text.strip_prefix("every_").and_then(units::parse_duration).is_some()
    })
}

fn text_if(node: &Node, what: &str, is_valid: fn(&str) -> bool) -> Result<Value, Error> {
    node.as_str().filter(|text| is_valid(text)).map(Value::from).ok_or_else(|| node.expected(what))
}
