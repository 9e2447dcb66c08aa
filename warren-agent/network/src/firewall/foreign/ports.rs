//! Reads what a table says of one port. Pure functions.

use super::{
    Frontend, OpenPort,
    rules::{FilterRule, PacketField, RuleTable, RuleVerdict},
};
use crate::{CONTAINER_LINKS, firewall::iptables::PUBLISHED_PORTS};

pub(super) const LINKS: &[PacketField] = &[PacketField::InputLink, PacketField::OutputLink];
const PORTS: &[PacketField] = &[PacketField::Port, PacketField::OriginalPort];

/// What the admin's rules say of a port, from the least to the most specific.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::firewall) enum PortRule {
    /// Some clients may use any port.
    TrustsSome,
    /// Everybody may use this one.
    Opens,
    /// Only some clients may use this one or, under ufw, none.
    Restricts,
}

/// Returns the most specific rule of a table for a port.
pub(super) fn read_table(table: &RuleTable, frontend: Frontend, port: OpenPort) -> Option<PortRule> {
    // Only the packets of certain links enter these chains, and those of the proof do not.
    let of_links = table.rules.iter().filter(|rule| rule.looks_at(&[PacketField::InputLink]));
    let of_links: Vec<_> = of_links
        .filter_map(|rule| if let Some(RuleVerdict::Jump(chain)) = &rule.verdict { Some(chain) } else { None })
        .collect();
    at_hooks(table, port).filter_map(|rule| read_rule(rule, of_links.contains(&&rule.chain), frontend, port)).max()
}

/// Whether a table drops all that comes in on a link, and no rule may open a port before that.
pub(super) fn is_closed_on(table: &RuleTable, link: &str, port: OpenPort) -> bool {
    // These speak of the ports in Docker's containers, and of those of other hosts.
    let rules: Vec<_> =
        at_hooks(table, port).filter(|rule| !rule.chain.starts_with("DOCKER") && rule.chain != "OUTPUT").collect();
    let drops_all = |rule: &FilterRule| {
        rule.drops() && rule.matches.len() == 1 && rule.values(&[PacketField::InputLink]).any(|name| name == link)
    };
    // Any other chain may be for other packets.
    let decides = |chain: &str| match (port.is_forwarded, table.is_iptables) {
        (true, _) => chain == PUBLISHED_PORTS,
        (false, true) => chain == "INPUT",
        (false, false) => table.chain(chain).is_some_and(|chain| chain.hook.is_some()),
    };
    let may_open =
        |rule: &&FilterRule| !rule.drops() && (names_port(rule, port) || rule.looks_at(&[PacketField::Lookup]));
    rules.iter().any(|rule| drops_all(rule) && decides(&rule.chain)) && !rules.iter().any(may_open)
}

/// Returns the rules of a table, except for base chains of nftables that a port's packets do not pass.
fn at_hooks(table: &RuleTable, port: OpenPort) -> impl Iterator<Item = &FilterRule> {
    let hooks = ["prerouting", if port.is_forwarded { "forward" } else { "input" }];
    let is_passed = move |rule: &FilterRule| {
        table.chain(&rule.chain).and_then(|chain| chain.hook.as_deref()).is_none_or(|hook| hooks.contains(&hook))
    };
    table.rules.iter().filter(move |rule| table.is_iptables || is_passed(rule))
}

/// Returns what one rule says of a port. `is_of_link` if only some links lead to its chain.
fn read_rule(rule: &FilterRule, is_of_link: bool, frontend: Frontend, port: OpenPort) -> Option<PortRule> {
    let is_for_translated = rule.looks_at(&[PacketField::OriginalPort])
        || rule.values(&[PacketField::State]).any(|status| status == "dnat");
    let is_on_its_way = match frontend {
        Frontend::Ufw => rule.chain == "ufw-user-input",
        Frontend::Iptables => rule.chain == "INPUT" || (is_of_link && rule.looks_at(&[PacketField::Port])),
        Frontend::Firewalld => true,
        Frontend::Nftables => port.is_forwarded == is_for_translated,
    };
    if !is_on_its_way || !is_for_clients(rule, port) {
        return None;
    }

    // The second is how `ufw limit` opens a port.
    let accepts =
        [RuleVerdict::Accept, RuleVerdict::Jump("ufw-user-limit-accept".to_owned())].map(Some).contains(&rule.verdict);
    // A rule of firewalld is for the clients of its zone.
    let is_for_some = rule.looks_at(&[PacketField::Source, PacketField::Destination, PacketField::InputLink])
        || frontend == Frontend::Firewalld;
    if !rule.looks_at(PORTS) {
        return (accepts && is_for_some && frontend != Frontend::Firewalld).then_some(PortRule::TrustsSome);
    }
    let found = match accepts {
        true if is_for_some || is_of_link => PortRule::Restricts,
        true => PortRule::Opens,
        // To ban one client does not mean that the port is to be closed for all.
        false if frontend == Frontend::Ufw && rule.drops() && !rule.looks_at(&[PacketField::Source]) => {
            PortRule::Restricts
        }
        false => return None,
    };
    names_port(rule, port).then_some(found)
}

/// Whether a rule can apply to a new IPv4 connection from another machine.
fn is_for_clients(rule: &FilterRule, port: OpenPort) -> bool {
    let is_own = |link: &str| link == "lo" || link.starts_with(CONTAINER_LINKS) || link.starts_with("warren-");
    !rule.values(LINKS).any(is_own)
        && rule.admits(&[PacketField::Family], |family| matches!(family, "ip" | "ipv4"))
        && rule.admits(&[PacketField::Protocol], |protocol| protocol == port.protocol())
        && rule.admits(&[PacketField::State], |state| ["new", "dnat"].contains(&state.to_lowercase().as_str()))
}

fn names_port(rule: &FilterRule, port: OpenPort) -> bool {
    rule.looks_at(PORTS)
        && rule.admits(PORTS, |range| {
            let (first, last) = range.split_once(':').unwrap_or((range, range));
            first.parse().is_ok_and(|first: u16| first <= port.number)
                && last.parse().is_ok_and(|last: u16| port.number <= last)
        })
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// Reads rules of iptables, or has nft list chains, or the lines of one, in a network namespace of its own.
    fn table(rules: &str) -> RuleTable {
        if rules.starts_with('-') {
            return RuleTable::of_iptables(rules);
        }
        let chains = if rules.contains("chain ") { rules.to_owned() } else { format!("chain only {{\n{rules}\n}}") };
        let script = r#"echo "$0" | nft --file - && nft --json --stateless --terse list table inet test"#;
        let table = format!("table inet test {{\nset open {{ type inet_service; }}\n{chains}\n}}");
        let mut nft = Command::new("unshare");
        nft.args(["--net", "sh", "-c", script, &table]);
        let output = nft.output().expect("it runs");
        assert!(output.status.success(), "{output:?}");
        RuleTable::of_nftables(&String::from_utf8_lossy(&output.stdout))
    }

    #[test]
    #[ignore = "needs root"]
    fn comments_and_log_prefixes_are_only_text() {
        for (rule, expected) in [
            (r#"tcp dport 80 drop comment "never accept""#, None),
            (r#"tcp dport 80 log prefix "accept " drop"#, None),
            (r#"tcp dport 80 accept comment "no icmp, no saddr ""#, Some(PortRule::Opens)),
            ("meta protocol ip tcp dport != 22 accept", Some(PortRule::Opens)),
            (r#"-A INPUT -p tcp -m tcp --dport 80 -m comment --comment "was -j ACCEPT" -j DROP"#, None),
            ("-A INPUT -p tcp -m tcp ! --dport 80 -j ACCEPT", None),
        ] {
            let frontend = if rule.starts_with('-') { Frontend::Iptables } else { Frontend::Nftables };
            let http = OpenPort { number: 80, is_udp: false, is_forwarded: false };
            assert_eq!(read_table(&table(rule), frontend, http), expected, "{rule}");
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn only_rules_on_a_ports_way_speak_of_it() {
        use Frontend::{Iptables, Nftables, Ufw};
        use PortRule::{Opens, Restricts, TrustsSome};
        for (frontend, rule, expected) in [
            (Nftables, "iifname eth0 meta l4proto tcp ct original proto-dst { 22, 8000-8100 } accept", Some(Restricts)),
            (Nftables, "tcp dport 8080 accept", None),
            (Nftables, "iifname eth0 ct status dnat accept", Some(TrustsSome)),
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
            assert_eq!(read_table(&table(rule), frontend, published), expected, "{rule}");
        }
    }

    #[test]
    #[ignore = "needs root"]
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
            assert_eq!(read_table(&table(&listing), frontend, https), expected, "{listing}");
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn a_link_that_is_dropped_closes_the_ports_that_no_rule_names() {
        for (listing, is_closed) in [
            ("-A INPUT -p tcp -m tcp --dport 22 -j ACCEPT\n-A INPUT -i eth0 -j DROP", true),
            ("-A INPUT -j web\n-A INPUT -i eth0 -j DROP\n-A web -p tcp -m tcp --dport 443 -j ACCEPT", false),
            ("-A INPUT -i eth0 -j DROP\n-A DOCKER -d 172.17.0.2/32 -p tcp -m tcp --dport 443 -j ACCEPT", true),
            ("-A INPUT -i eth1 -j DROP", false),
            ("type filter hook input priority 0;\niifname \"eth0\" counter reject", true),
            ("type filter hook input priority 0;\ntcp dport @open accept\niifname eth0 drop", false),
            ("type filter hook input priority 0;\ntcp dport vmap { 443 : accept }\niifname eth0 drop", false),
            ("chain from_wan {\niifname eth0 drop\n}", false),
            ("type filter hook forward priority 0;\niifname \"eth0\" drop", false),
        ] {
            let https = OpenPort { number: 443, is_udp: false, is_forwarded: false };
            assert_eq!(is_closed_on(&table(listing), "eth0", https), is_closed, "{listing}");
        }
    }
}
