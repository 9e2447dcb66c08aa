//! Reads what a listing of iptables or nftables says of one port. Pure functions.

use super::{Frontend, OpenPort, drops};
use crate::network::{CONTAINER_LINKS, firewall::iptables::PUBLISHED_PORTS};

/// What the admin's rules say of a port, from the least to the most specific.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::network::firewall) enum PortRule {
    /// Some clients may use any port.
    TrustsSome,
    /// Everybody may use this one.
    Opens,
    /// Only some clients may use this one or, under ufw, none.
    Restricts,
}

/// Returns the most specific rule of a listing for a port.
pub(super) fn read_table(listing: &str, frontend: Frontend, port: OpenPort) -> Option<PortRule> {
    let of_links = chains_of_links(listing);
    let rules = at_hooks(listing, port).into_iter();
    rules.filter_map(|(chain, rule)| read_rule(rule, of_links.contains(&chain), frontend, port)).max()
}

/// Whether a listing drops all that comes in on a link, and no rule may open a port before that.
pub(super) fn is_closed_on(listing: &str, link: &str, port: OpenPort) -> bool {
    let mut rules = at_hooks(listing, port);
    // These speak of the ports in Docker's containers, and of those of other hosts.
    rules.retain(|(chain, _)| !chain.starts_with("DOCKER") && *chain != "OUTPUT");
    let drops_all = |rule: &str| {
        let words = rule.split_whitespace().map(|word| word.trim_matches('"')).filter(|word| *word != "counter");
        matches!(
            words.collect::<Vec<_>>()[..],
            ["-A", _, "-i", name, "-j", "DROP" | "REJECT", ..] | ["iif" | "iifname", name, "drop" | "reject", ..]
                if name == link
        )
    };
    // Any other chain may be for other packets.
    let is_base_chain =
        |name: &str| rules.iter().any(|(chain, rule)| *chain == name && rule.trim_start().starts_with("type "));
    let decides = |chain: &str| match port.is_forwarded {
        true => chain == PUBLISHED_PORTS,
        false => chain == "INPUT" || is_base_chain(chain),
    };
    // Sets, maps and concatenations are not read.
    let may_open = |rule: &str| {
        names_port(rule, port.number)
            || ["@", "--match-set", "dport vmap", " . "].iter().any(|part| rule.contains(part))
    };
    rules.iter().any(|(chain, rule)| drops_all(rule) && decides(chain)) && !rules.iter().any(|(_, rule)| may_open(rule))
}

/// Returns the lines of a listing with their chains, except for base chains of nftables that a port's packets do not pass.
fn at_hooks(listing: &str, port: OpenPort) -> Vec<(&str, &str)> {
    let hooks = ["prerouting", if port.is_forwarded { "forward" } else { "input" }];
    let mut chain = "";
    let mut is_passed = true;
    let mut rules = Vec::new();
    for line in listing.lines() {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["chain", name, ..] => (chain, is_passed) = (name, true),
            ["type", _, "hook", hook, ..] => is_passed = hooks.contains(&hook),
            ["-A", name, ..] => chain = name,
            _ => {}
        }
        if is_passed {
            rules.push((chain, line));
        }
    }
    rules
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

    #[test]
    fn a_link_that_is_dropped_closes_the_ports_that_no_rule_names() {
        for (listing, is_closed) in [
            ("-A INPUT -p tcp -m tcp --dport 22 -j ACCEPT\n-A INPUT -i eth0 -j DROP", true),
            ("-A INPUT -j web\n-A INPUT -i eth0 -j DROP\n-A web -p tcp -m tcp --dport 443 -j ACCEPT", false),
            ("-A INPUT -i eth0 -j DROP\n-A DOCKER -d 172.17.0.2/32 -p tcp -m tcp --dport 443 -j ACCEPT", true),
            ("-A INPUT -i eth1 -j DROP", false),
            ("type filter hook input priority 0;\niifname \"eth0\" counter reject with icmp port-unreachable", true),
            ("type filter hook input priority 0;\ntcp dport @open accept\niif eth0 drop", false),
            ("type filter hook input priority 0;\ntcp dport vmap { 443 : accept }\niif eth0 drop", false),
            ("chain from_wan {\niif eth0 drop", false),
            ("type filter hook forward priority 0;\niifname \"eth0\" drop", false),
        ] {
            let https = OpenPort { number: 443, is_udp: false, is_forwarded: false };
            assert_eq!(is_closed_on(listing, "eth0", https), is_closed, "{listing}");
        }
    }
}
