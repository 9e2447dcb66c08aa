//! The labels of a series.

use std::{fmt, hash::Hasher as _, sync::Arc};

use siphasher::sip::SipHasher13;

/// Ends each name and value. It is below all other characters, so that labels are ordered by name, then by value.
const END: char = '\0';

/// Labels with their values, sorted by name. Cheap to clone and to compare, because they are one shared string: a
/// manager's scrape sorts and encodes hundreds of thousands.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Labels(Arc<str>);

impl Labels {
    /// Returns the names and values, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        let mut rest = &*self.0;
        let mut next = move || {
            // For strings this short, several times as fast as `split`.
            let (part, after) = rest.split_at(rest.bytes().position(|byte| char::from(byte) == END)?);
            rest = &after[1..];
            Some(part)
        };
        std::iter::from_fn(move || next().zip(next()))
    }

    /// Returns the value of a label.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.iter().find_map(|(known, value)| (known == name).then_some(value))
    }

    /// Returns a hash that identifies the series of a metric with these labels, in every build.
    pub(crate) fn series_id(&self, metric: &str) -> u64 {
        let mut hasher = SipHasher13::new();
        hasher.write(metric.as_bytes());
        hasher.write(self.0.as_bytes());
        hasher.finish()
    }

    /// Reads a byte of each cache line, so that the processor loads them. The result has no meaning.
    pub(crate) fn touch(&self) -> u8 {
        let bytes = self.0.as_bytes();
        bytes.iter().step_by(64).chain(bytes.last()).fold(0, |all, byte| all ^ byte)
    }

    /// Whether a name or value has a byte for which `is_wanted` is true.
    pub(crate) fn has_byte(&self, is_wanted: impl Fn(u8) -> bool) -> bool {
        // Without the early exit of `any`, many bytes are checked at once.
        self.0.bytes().fold(false, |found, byte| found | is_wanted(byte))
    }

    /// Length of all names and values in bytes.
    pub(crate) fn memory_size(&self) -> usize {
        self.0.len()
    }
}

/// Collects labels in any order. Removes NUL characters.
impl<'a> FromIterator<(&'a str, &'a str)> for Labels {
    fn from_iter<I: IntoIterator<Item = (&'a str, &'a str)>>(labels: I) -> Self {
        let mut labels = Vec::from_iter(labels);
        labels.sort_unstable();
        let mut text = String::with_capacity(labels.iter().map(|(name, value)| name.len() + value.len() + 2).sum());
        for part in labels.into_iter().flat_map(<[_; 2]>::from) {
            if part.contains(END) {
                text.extend(part.split(END));
            } else {
                text.push_str(part);
            }
            text.push(END);
        }
        Self(text.into())
    }
}

impl fmt::Debug for Labels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_cannot_add_labels() {
        let labels = Labels::from_iter([("service", "web\0node\0other"), ("reason", "")]);
        assert_eq!(Vec::from_iter(labels.iter()), [("reason", ""), ("service", "webnodeother")]);
    }

    #[test]
    fn labels_are_ordered_by_the_first_value_that_differs() {
        let of = |node, service| Labels::from_iter([("service", service), ("node", node)]);
        assert!([of("a", "z"), of("a-1", "b"), of("a-1", "c"), of("b", "a")].is_sorted());
    }
}
