//! Reads the rules of other programs, to notice their changes and to name the chains that may drop a packet.

mod ports;
mod rules;

use std::collections::BTreeMap;

pub(super) use self::ports::PortRule;
use self::rules::{RuleTable, RuleVerdict};
use super::{iptables::Iptables, proof::OpenPort};
use crate::{resets, table, tool};

/// The tables that are not Warren's, by name.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ForeignRules(BTreeMap<String, RuleTable>);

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
    /// Reads them. A table that cannot be listed counts as one that may drop anything.
    pub(super) async fn read(iptables: &[Iptables]) -> Self {
        let names = tool::run("nft", &["list", "tables"], "").await.unwrap_or_default();
        let is_foreign = |name: &&str| ![table::TABLE, resets::TABLE].map(Some).contains(&name.strip_prefix("inet "));
        let names: Vec<_> = names.lines().filter_map(|line| line.strip_prefix("table ")).filter(is_foreign).collect();

        let mut tables = BTreeMap::new();
        for iptables in iptables.iter().filter(|one| one.is_legacy_in_use() || names.contains(&one.table())) {
            if let Ok(listed) = iptables.list().await
                && listed.starts_with("-P ")
            {
                tables.insert(iptables.table().to_owned(), RuleTable::of_iptables(&listed));
            }
        }
        for name in names {
            // Without counters and the elements of named sets, which change all the time.
            if !tables.contains_key(name) {
                let listed = tool::run("nft", &["--json", "--stateless", "--terse", "list", "table", name], "")
                    .await
                    .unwrap_or_default();
                tables.insert(name.to_owned(), RuleTable::of_nftables(&listed));
            }
        }
        Self(tables)
    }

    pub(super) fn has_table(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// Returns the links that firewalld's rules name, if it has any.
    pub(super) fn of_firewalld(&self) -> Option<Vec<&str>> {
        let (_, table) = self.0.iter().find(|(name, rules)| frontend(name, rules) == Frontend::Firewalld)?;
        Some(table.rules.iter().flat_map(|rule| rule.values(ports::LINKS)).collect())
    }

    pub(super) fn may_drop(&self) -> bool {
        self.0.values().any(RuleTable::may_drop)
    }

    /// Whether ufw drops the packets to published ports that it has no rule for.
    pub(super) fn ufw_denies_by_default(&self) -> bool {
        let denies = |rules: &RuleTable| {
            ["INPUT", "FORWARD"].iter().all(|name| rules.chain(name).is_some_and(|chain| chain.drops_by_default))
        };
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

    fn of_ipv4(&self) -> impl Iterator<Item = (&String, &RuleTable)> {
        self.0.iter().filter(|(name, _)| !name.starts_with("ip6"))
    }

    /// Returns the chains that may drop IPv4 packets at a hook, `input` or `forward`, or before it. Those that Warren
    /// cannot change come first.
    pub(super) fn suspects(&self, hook: &str) -> Vec<Suspect<'_>> {
        let mut suspects = Vec::new();
        for (table, rules) in self.of_ipv4().filter(|(_, rules)| rules.may_drop()) {
            let chain = [hook, "prerouting"].into_iter().find_map(|hook| dropping_chain(rules, hook));
            suspects.extend(chain.map(|chain| Suspect { table, chain, frontend: frontend(table, rules) }));
        }
        suspects.sort_by_key(|suspect| suspect.frontend != Frontend::Nftables);
        suspects
    }
}

fn frontend(table: &str, rules: &RuleTable) -> Frontend {
    if table == "inet firewalld" || rules.chain("FORWARD_ZONES").is_some() {
        Frontend::Firewalld
    } else if rules.rules.iter().any(|rule| rule.chain == "ufw-before-input") {
        Frontend::Ufw
    } else if rules.is_iptables {
        Frontend::Iptables
    } else {
        Frontend::Nftables
    }
}

/// Returns the name of a base chain that drops packets, or passes them to other chains.
fn dropping_chain(table: &RuleTable, hook: &str) -> Option<String> {
    let mut chains = table.chains.iter().filter(|chain| chain.filters && chain.hook.as_deref() == Some(hook));
    let found = chains.find(|chain| {
        let mut verdicts = table.rules.iter().filter(|rule| rule.chain == chain.name).flat_map(|rule| &rule.verdict);
        chain.drops_by_default || verdicts.any(|verdict| *verdict != RuleVerdict::Accept)
    });
    found.map(|chain| chain.name.clone())
}
