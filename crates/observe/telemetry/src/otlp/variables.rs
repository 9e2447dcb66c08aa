//! Reads environment variables by the rules of the OpenTelemetry specification: one that is empty is not set, and
//! neither is one with an unsupported value, which causes a warning.

use std::time::Duration;

pub(super) const BOOLEAN: &[(&str, bool)] = &[("true", true), ("false", false)];

/// The environment, as one signal sees it.
pub(super) struct Variables<'a> {
    read: &'a dyn Fn(&str) -> Option<String>,
    /// As in the names of variables.
    signal: &'static str,
    pub(super) warnings: Vec<String>,
}

impl<'a> Variables<'a> {
    pub(super) fn new(read: &'a dyn Fn(&str) -> Option<String>, signal: &'static str) -> Self {
        Self { read, signal, warnings: Vec::new() }
    }

    pub(super) fn value(&self, name: &str) -> Option<String> {
        (self.read)(name).filter(|value| !value.is_empty())
    }

    pub(super) fn parse<T>(&mut self, name: &str, parse: impl Fn(&str) -> Result<T, String>) -> Option<T> {
        let value = self.value(name)?;
        self.parse_value(name, &value, parse)
    }

    /// Parses the items of a list one by one, and returns the supported ones.
    pub(super) fn list<T>(&mut self, name: &str, parse: impl Fn(&str) -> Result<T, String>) -> Vec<T> {
        let value = self.value(name).unwrap_or_default();
        let items = value.split(',').filter(|item| !item.trim().is_empty());
        items.filter_map(|item| self.parse_value(name, item, &parse)).collect()
    }

    /// Returns whether an item of a list stands for `true`; `None` if none is supported.
    pub(super) fn any_in_list(&mut self, name: &str, choices: &[(&str, bool)]) -> Option<bool> {
        self.list(name, one_of(choices)).into_iter().max()
    }

    /// Parses a setting of the exporter.
    pub(super) fn exporter<T>(&mut self, setting: &str, parse: impl Fn(&str) -> Result<T, String>) -> Option<T> {
        self.exporter_names(setting).iter().find_map(|name| self.parse(name, &parse))
    }

    /// Returns the variable that has a setting of the exporter, and its value.
    pub(super) fn of_exporter(&self, setting: &str) -> Option<(String, String)> {
        self.exporter_names(setting).into_iter().find_map(|name| self.value(&name).map(|value| (name, value)))
    }

    /// The variable for one signal overrides the one for all.
    fn exporter_names(&self, setting: &str) -> [String; 2] {
        [format!("OTEL_EXPORTER_OTLP_{}_{setting}", self.signal), format!("OTEL_EXPORTER_OTLP_{setting}")]
    }

    fn parse_value<T>(&mut self, name: &str, value: &str, parse: impl Fn(&str) -> Result<T, String>) -> Option<T> {
        parse(value.trim()).map_err(|why| self.warnings.push(format!("{name}: {value:?} is ignored: {why}"))).ok()
    }
}

/// Returns a parser of these words, in upper or lower case.
pub(super) fn one_of<T: Copy>(choices: &[(&str, T)]) -> impl Fn(&str) -> Result<T, String> {
    move |value| match choices.iter().find(|(word, _)| word.eq_ignore_ascii_case(value)) {
        Some((_, choice)) => Ok(*choice),
        None => Err(format!("supported are {}", Vec::from_iter(choices.iter().map(|(word, _)| *word)).join(", "))),
    }
}

pub(super) fn number(value: &str) -> Result<u32, String> {
    value.parse().map_err(|_| "it is not a whole number".to_owned())
}

pub(super) fn positive(value: &str) -> Result<u32, String> {
    number(value).ok().filter(|number| *number > 0).ok_or_else(|| "it is not a whole number above 0".to_owned())
}

/// Parses the milliseconds between two exports.
pub(super) fn period(value: &str) -> Result<Duration, String> {
    positive(value).map(|millis| Duration::from_millis(millis.into()))
}

/// Parses milliseconds, of which 0 means no limit.
pub(super) fn timeout(value: &str) -> Result<Duration, String> {
    number(value).map(|millis| Duration::from_millis(if millis == 0 { u32::MAX } else { millis }.into()))
}
