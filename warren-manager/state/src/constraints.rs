//! Constraints: conditions on the nodes that may run a service's containers.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

use super::Node;

/// The attribute of a node that a constraint compares.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeAttribute {
    /// The label with this name.
    Label(String),
    /// The node's id.
    Id,
    /// The machine's name.
    Hostname,
    /// The CPU architecture, by the name of the kernel or of images: `x86_64` and `amd64` are the same.
    Architecture,
}

/// A condition that a node must meet to run a service's containers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Constraint {
    /// The compared attribute.
    pub of: NodeAttribute,
    /// Whether the attribute must equal the value; otherwise it must not.
    pub is: bool,
    /// The value.
    pub value: String,
}

impl Constraint {
    /// Whether a node meets the constraint. If the label is missing, `==` is never met and `!=` always is.
    #[must_use]
    pub fn allows(&self, node: &Node) -> bool {
        let has = match &self.of {
            NodeAttribute::Label(name) => node.label(name),
            NodeAttribute::Id => Some(node.id.as_str()),
            NodeAttribute::Hostname => Some(node.description.hostname.as_str()),
            NodeAttribute::Architecture => {
                let has = warren_spec::architecture(&node.description.architecture);
                return (has == warren_spec::architecture(&self.value)) == self.is;
            }
        };
        (has == Some(self.value.as_str())) == self.is
    }
}

impl fmt::Display for Constraint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.of {
            NodeAttribute::Label(name) => write!(f, "node.labels.{name}")?,
            NodeAttribute::Id => f.write_str("node.id")?,
            NodeAttribute::Hostname => f.write_str("node.hostname")?,
            NodeAttribute::Architecture => f.write_str("node.architecture")?,
        }
        write!(f, "{}{}", if self.is { "==" } else { "!=" }, self.value)
    }
}

impl FromStr for Constraint {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const WRONG: &str =
            "is not node.labels.NAME, node.hostname, node.id or node.architecture, then == or !=, and a value";
        let (of, is, value) = match (text.split_once("=="), text.split_once("!=")) {
            (Some((of, value)), None) => (of, true, value),
            (None, Some((of, value))) => (of, false, value),
            // The first operator counts; a later one is part of the value.
            (Some((one, value)), Some((other, _))) if one.len() < other.len() => (one, true, value),
            (Some(_), Some((other, value))) => (other, false, value),
            (None, None) => return Err(WRONG),
        };
        let of = match of.trim() {
            "node.id" => NodeAttribute::Id,
            "node.hostname" => NodeAttribute::Hostname,
            "node.architecture" => NodeAttribute::Architecture,
            of => match of.strip_prefix("node.labels.") {
                Some(name) if !name.is_empty() => NodeAttribute::Label(name.to_owned()),
                _ => return Err(WRONG),
            },
        };
        Ok(Self { of, is, value: value.trim().to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::fixtures::node;

    #[test]
    fn constraints_are_parsed_and_evaluated() {
        let mut east = node("n", 1, 1);
        let labels = |list: &[(&str, &str)]| {
            list.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect::<BTreeMap<_, _>>()
        };
        east.description.labels = labels(&[("zone", "west"), ("size", "large")]);
        east.labels = labels(&[("zone", "east"), ("agent/forged", "yes")]);
        assert_eq!(east.all_labels(), labels(&[("agent/size", "large"), ("agent/zone", "west"), ("zone", "east")]));
        for (text, holds) in [
            ("node.labels.zone==east", true),
            ("node.labels.zone==west", false),
            ("node.labels.zone!=west", true),
            ("node.labels.disk==ssd", false),
            ("node.labels.size==large", false),
            ("node.labels.agent/size==large", true),
            ("node.labels.agent/zone==west", true),
            ("node.labels.agent/zone==east", false),
            ("node.labels.agent/forged==yes", false),
            ("node.labels.disk!=ssd", true),
            ("node.labels.disk==", false),
            ("node.hostname==n", true),
            ("node.id!=n", false),
            ("node.architecture==", true),
            ("node.labels.zone!=a==b", true),
        ] {
            let constraint: Constraint = text.parse().expect(text);
            assert_eq!(constraint.allows(&east), holds, "{text}");
            assert_eq!(constraint.to_string(), text);
        }
        for wrong in ["", "zone==east", "node.labels.==x", "node.labels.zone=x", "node.labels.zone", "node.role==x"] {
            assert!(wrong.parse::<Constraint>().is_err(), "{wrong}");
        }
    }
}
