//! Tells the failures of single hosts from those of a whole order.

use std::collections::{BTreeMap, BTreeSet};

use instant_acme::Problem;

/// Why an order failed.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// These hosts failed, each for its reason. An order without them may succeed.
    Hosts(BTreeMap<String, String>),
    /// No host is to blame.
    Order(String),
}

impl From<String> for Failure {
    fn from(why: String) -> Self {
        Self::Order(why)
    }
}

impl Failure {
    /// Blames these hosts, or the order if there are none.
    pub(super) fn of<'a>(hosts: impl IntoIterator<Item = &'a String>, why: String) -> Self {
        let hosts: BTreeMap<_, _> = hosts.into_iter().map(|host| (host.clone(), why.clone())).collect();
        if hosts.is_empty() { Self::Order(why) } else { Self::Hosts(hosts) }
    }
}

/// Returns the hosts that a server's error names. Servers need not use subproblems (RFC 8555, section 6.7.1): a single
/// forbidden or rate-limited host is often only in the text.
pub(super) fn named<'a>(problem: &Problem, hosts: &'a BTreeSet<String>) -> BTreeSet<&'a String> {
    let text = problem.to_string();
    let words = text.split(|it: char| !it.is_ascii_alphanumeric() && !"*-.".contains(it));
    words.filter_map(|word| hosts.get(word.trim_end_matches('.'))).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn errors_name_hosts_in_subproblems_or_in_their_text() {
        let hosts = ["a.example", "www.a.example", "*.a.example"].map(str::to_owned).into();
        let subproblem = json!({"identifier": {"type": "dns", "value": "a.example"}, "detail": "CAA forbids it"});
        for (problem, expected) in [
            (json!({"subproblems": [subproblem]}), &["a.example"][..]),
            (json!({"detail": "too many failures for \"www.a.example\""}), &["www.a.example"]),
            (json!({"detail": "the policy forbids *.a.example."}), &["*.a.example"]),
            (json!({"detail": "too many orders: see https://ca.example/limits"}), &[]),
        ] {
            let problem = serde_json::from_value(problem).expect("a problem");
            assert_eq!(Vec::from_iter(named(&problem, &hosts)), expected, "{problem}");
        }
    }
}
