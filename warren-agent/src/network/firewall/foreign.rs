//! Reads the rules of other programs, to notice their changes and to name the chains that may drop a packet.

mod ports;

use std::collections::BTreeMap;

pub(super) use self::ports::PortRule;
use super::{iptables::Iptables, proof::OpenPort, tool};
use crate::network::{resets, table};

/// The listing of each table that is not Warren's, by its name. Those of iptables are in its syntax.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ForeignRules(pub(super) BTreeMap<String, String>);

/// The program with which the admin changes a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Frontend {
    Ufw,
    Firewalld,
    Iptables,
    Nftables,
}

/// A chain that may have dropped a packet.
#[derive(Debug)]
pub(super) struct Suspect<'a> {
    pub(super) table: &'a str,
    pub(super) chain: String,
    pub(super) frontend: Frontend,
}

impl ForeignRules {
    /// Reads them. A table that cannot be listed is left out: it may just have been deleted.
    pub(super) async fn read(iptables: &[Iptables]) -> Self {
        let names = tool::run("nft", &["list", "tables"], "").await.unwrap_or_default();
        let is_foreign = |name: &&str| ![table::TABLE, resets::TABLE].map(Some).contains(&name.strip_prefix("inet "));
        let names: Vec<_> = names.lines().filter_map(|line| line.strip_prefix("table ")).filter(is_foreign).collect();

        let mut tables = BTreeMap::new();
        for iptables in iptables.iter().filter(|one| one.is_legacy_in_use() || names.contains(&one.table())) {
            if let Ok(listed) = iptables.list().await
                && listed.starts_with("-P ")
            {
                tables.insert(iptables.table().to_owned(), listed);
            }
        }
        for name in names {
            // Without counters and the elements of named sets, which change all the time.
            if !tables.contains_key(name)
                && let Ok(listed) = tool::run("nft", &["--stateless", "--terse", "list", "table", name], "").await
            {
                tables.insert(name.to_owned(), listed);
            }
        }
        Self(tables)
    }

    pub(super) fn has_table(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    pub(super) fn of_firewalld(&self) -> Option<&str> {
        let mut tables = self.0.iter();
        tables.find(|(name, rules)| frontend(name, rules) == Frontend::Firewalld).map(|(_, rules)| rules.as_str())
    }

    pub(super) fn may_drop(&self) -> bool {
        self.0.values().any(|rules| drops(rules))
    }

    /// Whether ufw drops the packets to published ports that it has no rule for.
    pub(super) fn ufw_denies_by_default(&self) -> bool {
        let denies = |rules: &str| rules.contains("-P INPUT DROP") && rules.contains("-P FORWARD DROP");
        self.0.iter().any(|(name, rules)| frontend(name, rules) == Frontend::Ufw && denies(rules))
    }

    /// Returns the most specific rule for the IPv4 clients of a port. It tells whether a closed port is meant to be.
    pub(super) fn rule_for(&self, port: OpenPort) -> Option<PortRule> {
        self.of_ipv4().filter_map(|(name, rules)| ports::read_table(rules, frontend(name, rules), port)).max()
    }

    /// Whether a port is closed for all IPv4 clients on one link.
    pub(super) fn close_on(&self, link: &str, port: OpenPort) -> bool {
        self.of_ipv4().any(|(_, rules)| ports::is_closed_on(rules, link, port))
    }

    fn of_ipv4(&self) -> impl Iterator<Item = (&String, &String)> {
        self.0.iter().filter(|(name, _)| !name.starts_with("ip6"))
    }

    /// Returns the chains that may drop IPv4 packets at a hook, `input` or `forward`, or before it. Those that Warren
    /// cannot change come first.
    pub(super) fn suspects(&self, hook: &str) -> Vec<Suspect<'_>> {
        let mut suspects = Vec::new();
        for (table, rules) in self.of_ipv4().filter(|(_, rules)| drops(rules)) {
            let chain = if rules.starts_with("-P ") {
                let chain = hook.to_uppercase();
                (rules.contains(&format!("-P {chain} DROP")) || rules.contains(&format!("-A {chain} ")))
                    .then_some(chain)
            } else {
                [hook, "prerouting"].into_iter().find_map(|hook| dropping_chain(rules, hook))
            };
            suspects.extend(chain.map(|chain| Suspect { table, chain, frontend: frontend(table, rules) }));
        }
        suspects.sort_by_key(|suspect| suspect.frontend != Frontend::Nftables);
        suspects
    }
}

fn frontend(table: &str, rules: &str) -> Frontend {
    if table == "inet firewalld" || rules.contains("\n-N FORWARD_ZONES") {
        Frontend::Firewalld
    } else if rules.contains("\n-A ufw-before-input ") {
        Frontend::Ufw
    } else if rules.starts_with("-P ") {
        Frontend::Iptables
    } else {
        Frontend::Nftables
    }
}

fn drops(rules: &str) -> bool {
    [" drop", "\tdrop", "reject", " DROP", " REJECT"].iter().any(|verdict| rules.contains(verdict))
}

/// Returns the name of a base chain in the listing of `nft` that drops packets, or passes them to other chains.
fn dropping_chain(rules: &str, hook: &str) -> Option<String> {
    let declaration = format!("type filter hook {hook} ");
    let may_drop = |chain: &str| drops(chain) || chain.contains("jump ") || chain.contains("goto ");
    let chain = rules.split("\tchain ").find(|chain| chain.contains(&declaration) && may_drop(chain))?;
    chain.split(' ').next().map(str::to_owned)
}
