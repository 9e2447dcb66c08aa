//! Reads the rules of other programs, to notice their changes and to name the chains that may drop a packet.

use std::collections::BTreeMap;

use super::{iptables::Iptables, proof::OpenPort, tool};
use crate::network::{CONTAINER_LINKS, resets, table};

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

/// What the admin's rules say of a port, from the least to the most specific.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PortRule {
    /// Some clients may use any port.
    TrustsSome,
    /// Everybody may use this one.
    Opens,
    /// Only some clients may use this one or, under ufw, none.
    Restricts,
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
        let tables = self.0.iter().filter(|(name, _)| !name.starts_with("ip6"));
        tables.filter_map(|(name, rules)| read_table(rules, frontend(name, rules), port)).max()
    }

    /// Returns the chains that may drop IPv4 packets at a hook, `input` or `forward`, or before it. Those that Warren
    /// cannot change come first.
    pub(super) fn suspects(&self, hook: &str) -> Vec<Suspect<'_>> {
        let mut suspects = Vec::new();
        for (table, rules) in self.0.iter().filter(|(table, rules)| !table.starts_with("ip6") && drops(rules)) {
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

/// Returns the most specific rule of a listing for a port.
fn read_table(listing: &str, frontend: Frontend, port: OpenPort) -> Option<PortRule> {
    let hooks = ["prerouting", if port.is_forwarded { "forward" } else { "input" }];
    let of_links = chains_of_links(listing);
    let mut chain = "";
    let mut is_on_its_way = true;
    let mut found = None;
    for line in listing.lines() {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["chain", name, ..] => (chain, is_on_its_way) = (name, true),
            ["type", _, "hook", hook, ..] => is_on_its_way = hooks.contains(&hook),
            ["-A", name, ..] => chain = name,
            _ => {}
        }
        if is_on_its_way {
            found = found.max(read_rule(line, of_links.contains(&chain), frontend, port));
        }
    }
    found
}

/// Returns the chains that only the packets of certain links enter, as by `iifname vmap { eth0 : jump public }`. Those
/// of the proof do not.
fn chains_of_links(listing: &str) -> Vec<&str> {
    let mut chains = Vec::new();
    for rule in listing.lines().filter(|rule| rule.contains("iif") || rule.contains(" -i ")) {
        let words: Vec<_> = rule.split([' ', ',', '\t']).collect();
        let jumps = words.windows(2).filter(|pair| matches!(pair[0], "jump" | "goto" | "-j" | "-g"));
        chains.extend(jumps.map(|pair| pair[1]));
    }
    chains
}

/// Returns what one line of a listing says of a port. `is_of_link` if only some links lead to its chain.
fn read_rule(rule: &str, is_of_link: bool, frontend: Frontend, port: OpenPort) -> Option<PortRule> {
    let has = |parts: &[&str]| parts.iter().any(|part| rule.contains(part));
    let is_on_its_way = match frontend {
        Frontend::Ufw => has(&["-A ufw-user-input "]),
        Frontend::Iptables => has(&["-A INPUT "]) || (is_of_link && has(&["dport"])),
        Frontend::Firewalld => true,
        Frontend::Nftables => port.is_forwarded == has(&["proto-dst ", "status dnat"]),
    };
    let is_for_others =
        has(&["-i lo ", "\"lo\"", CONTAINER_LINKS, "warren-", "icmp", "ip6 ", "established", "ESTABLISHED"]);
    if !is_on_its_way || is_for_others {
        return None;
    }

    let accepts = has(&["accept", "ACCEPT"]);
    // A rule of firewalld is for the clients of its zone.
    let is_for_some = has(&[" -s ", " -d ", " -i ", "saddr ", "daddr ", "iif"]) || frontend == Frontend::Firewalld;
    if !has(&["dport", "proto-dst "]) {
        return (accepts && is_for_some && frontend != Frontend::Firewalld).then_some(PortRule::TrustsSome);
    }
    let found = match accepts {
        true if is_for_some || is_of_link => PortRule::Restricts,
        true => PortRule::Opens,
        // To ban one client does not mean that the port is to be closed for all.
        false if frontend == Frontend::Ufw && drops(rule) && !has(&[" -s "]) => PortRule::Restricts,
        false => return None,
    };
    (rule.contains(port.protocol()) && names_port(rule, port.number)).then_some(found)
}

/// Whether a port is among the destination ports of a rule, in either syntax.
fn names_port(rule: &str, port: u16) -> bool {
    let Some((_, ports)) = ["dport ", "dports ", "proto-dst "].iter().find_map(|option| rule.split_once(option)) else {
        return false;
    };
    let mut ranges = ports.split([' ', ',', '{']).filter(|word| !word.is_empty()).map_while(|word| {
        let (first, last) = word.split_once([':', '-']).unwrap_or((word, word));
        Some(first.parse::<u16>().ok()?..=last.parse().ok()?)
    });
    ranges.any(|range| range.contains(&port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_rules_on_a_ports_way_speak_of_it() {
        use Frontend::{Iptables, Nftables, Ufw};
        use PortRule::{Opens, Restricts, TrustsSome};
        for (frontend, rule, expected) in [
            (Nftables, "iif eth0 meta l4proto tcp ct original proto-dst { 22, 8000-8100 } accept", Some(Restricts)),
            (Nftables, "tcp dport 8080 accept", None),
            (Nftables, "iif eth0 ct status dnat accept", Some(TrustsSome)),
            (Ufw, "-A ufw-user-input -p tcp -m multiport --dports 80,8080 -j DROP", Some(Restricts)),
            (Ufw, "-A ufw-user-input -p tcp -m tcp --dport 8080 -j ACCEPT", Some(Opens)),
            (Ufw, "-A ufw-user-input -s 203.0.113.5/32 -p tcp -m tcp --dport 8080 -j DROP", None),
            (Ufw, "-A ufw-user-input -p udp -m udp --dport 8080 -j ACCEPT", None),
            (Ufw, "-A ufw-user-input -s 10.0.0.0/8 -j ACCEPT", Some(TrustsSome)),
            (Ufw, "-A ufw-user-output -p tcp -m tcp --dport 8080 -j ACCEPT", None),
            (Iptables, "-A DOCKER -d 172.17.0.2/32 -p tcp -m tcp --dport 8080 -j ACCEPT", None),
            (Iptables, "-A INPUT -i lo -j ACCEPT", None),
        ] {
            let published = OpenPort { number: 8080, is_udp: false, is_forwarded: true };
            assert_eq!(read_table(rule, frontend, published), expected, "{rule}");
        }
    }

    #[test]
    fn a_rule_counts_by_the_chain_that_it_is_in() {
        use Frontend::{Iptables, Nftables};
        let chain = |name: &str, hook: &str, rule: &str| {
            let declaration =
                if hook.is_empty() { String::new() } else { format!("type filter hook {hook} priority 0;") };
            format!("\tchain {name} {{\n\t\t{declaration}\n\t\t{rule}\n\t}}\n")
        };
        let dispatch = chain("in", "input", r#"iifname vmap { "lo" : accept, "eth0" : jump public }"#);
        let jump = "-A INPUT -i eth0 -j public\n-A public -p tcp -m tcp --dport 443 -j ACCEPT";
        for (frontend, listing, expected) in [
            (Nftables, chain("in", "input", "tcp dport 443 accept"), Some(PortRule::Opens)),
            (Nftables, chain("out", "output", "ip daddr 192.0.2.9 tcp dport 443 accept"), None),
            (Nftables, chain("through", "forward", r#"iifname "docker0" accept"#), None),
            (Nftables, chain("public", "", "tcp dport 443 accept") + &dispatch, Some(PortRule::Restricts)),
            (Iptables, jump.to_owned(), Some(PortRule::Restricts)),
        ] {
            let https = OpenPort { number: 443, is_udp: false, is_forwarded: false };
            assert_eq!(read_table(&listing, frontend, https), expected, "{listing}");
        }
    }
}
