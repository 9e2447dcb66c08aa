//! The content of the node's nftables table, and the transactions that load and change it.
//!
//! A change of endpoints or nodes only updates their chains and sets ([`Rules::diff`]), because a connection that
//! begins while the whole table is being replaced may not be translated.

use std::{collections::BTreeMap, fmt};

/// Name of the table. Other tables are not changed.
pub(super) const TABLE: &str = "warren";

/// Name, kind and type of the sets and maps whose elements change with services, endpoints and nodes. Maps point to
/// chains.
const SETS: [(&str, &str, &str); 23] = [
    ("virtual4", "map", "ipv4_addr : verdict"),
    ("virtual6", "map", "ipv6_addr : verdict"),
    ("hairpin4", "set", "ipv4_addr . ipv4_addr"),
    ("hairpin6", "set", "ipv6_addr . ipv6_addr"),
    ("starting4", "set", "ipv4_addr"),
    ("starting6", "set", "ipv6_addr"),
    ("published", "map", "inet_proto . inet_service : verdict"),
    ("loopback", "map", "ipv4_addr . inet_proto . inet_service : verdict"),
    ("private", "set", "ipv4_addr . inet_proto . inet_service"),
    ("subnets4", "set", "ipv4_addr"),
    ("members4", "set", "ipv4_addr"),
    ("members6", "set", "ipv6_addr"),
    ("closed-here", "set", "inet_service"),
    ("closed-elsewhere", "set", "inet_service"),
    ("served", "set", "inet_service"),
    ("closed4", "set", "ipv4_addr . inet_service"),
    ("closed6", "set", "ipv6_addr . inet_service"),
    ("servers4", "map", "ipv4_addr : verdict"),
    ("servers6", "map", "ipv6_addr : verdict"),
    ("listed4", "set", "ipv4_addr"),
    ("listed6", "set", "ipv6_addr"),
    ("open4", "set", "ipv4_addr . inet_proto . inet_service"),
    ("open6", "set", "ipv6_addr . inet_proto . inet_service"),
];

/// Content of the table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Rules {
    /// Rules of the chains that change with services and containers, by the chain's name.
    pub(super) chains: BTreeMap<String, Vec<String>>,
    /// Types of the sets besides [`SETS`], by the set's name. Only `chains` refer to them.
    pub(super) sets: BTreeMap<String, String>,
    /// Elements of each set and map, by their key.
    pub(super) elements: BTreeMap<String, BTreeMap<String, String>>,
    /// All other chains, as text.
    pub(super) static_chains: String,
}

/// Declares a chain inside the table.
pub(super) fn chain(name: &str, rules: &[String]) -> String {
    format!("  chain {name} {{\n    {}\n  }}\n", rules.join("\n    "))
}

impl fmt::Display for Rules {
    /// Formats the table as one transaction that replaces an existing table.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Declared first, so that deleting it cannot fail.
        writeln!(f, "table inet {TABLE}\ndelete table inet {TABLE}\ntable inet {TABLE} {{")?;
        for (name, rules) in &self.chains {
            f.write_str(&chain(name, rules))?;
        }
        for (set, kind, r#type) in self.all_sets() {
            writeln!(f, "  {kind} {set} {{\n    type {type}")?;
            if let Some(elements) = self.elements.get(set).filter(|elements| !elements.is_empty()) {
                writeln!(
                    f,
                    "    elements = {{ {} }}",
                    elements.values().map(String::as_str).collect::<Vec<_>>().join(", ")
                )?;
            }
            writeln!(f, "  }}")?;
        }
        writeln!(f, "{}}}", self.static_chains)
    }
}

impl Rules {
    /// Adds an element to a set or, with a verdict, to a map.
    pub(super) fn add(&mut self, set: &str, matched: String, verdict: Option<&str>) {
        let element = verdict.map_or_else(|| matched.clone(), |verdict| format!("{matched} : {verdict}"));
        self.elements.entry(set.to_owned()).or_default().insert(matched, element);
    }

    /// Returns name, kind and type of all sets and maps.
    fn all_sets(&self) -> impl Iterator<Item = (&str, &str, &str)> {
        SETS.into_iter().chain(self.sets.iter().map(|(set, r#type)| (set.as_str(), "set", r#type.as_str())))
    }

    /// Returns the transaction that changes a table with these rules to `next`, or `None` if the whole table must be
    /// replaced.
    pub(super) fn diff(&self, next: &Self) -> Option<String> {
        if self.static_chains != next.static_chains {
            return None;
        }
        let mut out = Vec::new();
        // Sets and chains exist before the rules that refer to them, and longer.
        for (set, r#type) in next.sets.iter().filter(|(set, _)| !self.sets.contains_key(*set)) {
            out.push(format!("add set inet {TABLE} {set} {{ type {type}; }}"));
        }
        for chain in next.chains.keys().filter(|chain| !self.chains.contains_key(*chain)) {
            out.push(format!("add chain inet {TABLE} {chain}"));
        }
        for (chain, rules) in next.chains.iter().filter(|(chain, rules)| self.chains.get(*chain) != Some(rules)) {
            out.push(format!("flush chain inet {TABLE} {chain}"));
            out.extend(rules.iter().map(|rule| format!("add rule inet {TABLE} {chain} {rule}")));
        }
        let none = BTreeMap::new();
        for (set, ..) in next.all_sets() {
            let [before, after] = [self, next].map(|rules| rules.elements.get(set).unwrap_or(&none));
            let gone: Vec<_> = before
                .iter()
                .filter(|(key, element)| after.get(*key) != Some(element))
                .map(|(key, _)| &**key)
                .collect();
            let new: Vec<_> = after
                .iter()
                .filter(|(key, element)| before.get(*key) != Some(element))
                .map(|(_, element)| &**element)
                .collect();
            for (verb, elements) in [("delete", gone), ("add", new)] {
                if !elements.is_empty() {
                    out.push(format!("{verb} element inet {TABLE} {set} {{ {} }}", elements.join(", ")));
                }
            }
        }
        for chain in self.chains.keys().filter(|chain| !next.chains.contains_key(*chain)) {
            out.push(format!("delete chain inet {TABLE} {chain}"));
        }
        for set in self.sets.keys().filter(|set| !next.sets.contains_key(*set)) {
            out.push(format!("delete set inet {TABLE} {set}"));
        }
        Some(out.join("\n") + "\n")
    }
}
