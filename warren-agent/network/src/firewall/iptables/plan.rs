//! Derives Warren's chains from the output of `iptables --list-rules`. Pure functions.
//!
//! They come after the admin's rules, and just before the default that would drop a packet.

use std::{collections::BTreeSet, net::IpAddr};

use crate::{CONTAINER_LINKS, RESOLVER, ruleset::PUBLISHED};

const PREFIX: &str = "WARREN-";
/// The chain that decides on connections to published ports.
pub(in crate::firewall) const PORTS: &str = "WARREN-PUBLISHED";
const REPLIES: &str = "-m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT";

/// What containers need to reach the services in this node's own network.
#[derive(Debug, Default, PartialEq, Eq)]
pub(in crate::firewall) struct HostServices {
    /// Those that they declare, with their protocols. The node's other ports stay closed.
    pub(in crate::firewall) ports: BTreeSet<(u32, &'static str)>,
    /// Containers elsewhere connect from the addresses of their nodes.
    pub(in crate::firewall) nodes: Vec<IpAddr>,
}

/// Whether a line declares one of Warren's chains, is in one, or jumps to one.
fn is_own(line: &str) -> bool {
    matches!(words(line)[..], [_, name, ..] | [.., "-j", name] if name.starts_with(PREFIX))
}

pub(super) fn own_rules(listed: &str) -> Vec<String> {
    listed.lines().filter(|line| is_own(line)).map(str::to_owned).collect()
}

/// Returns the commands that remove Warren's chains.
pub(super) fn removals(listed: &str) -> Vec<String> {
    let own = || listed.lines().filter(|line| is_own(line));
    let jumps = own().filter_map(|line| line.strip_prefix("-A ")).filter(|rule| !rule.starts_with(PREFIX));
    let chains = || own().filter_map(|line| line.strip_prefix("-N "));
    let mut commands: Vec<_> = jumps.map(|rule| format!("-D {rule}")).collect();
    commands.extend(chains().map(|chain| format!("-F {chain}")));
    commands.extend(chains().map(|chain| format!("-X {chain}")));
    commands
}

/// Returns the commands that add Warren's chains to a table without them.
pub(super) fn additions(listed: &str, overlay: &str, is_v6: bool, host: &HostServices) -> Vec<String> {
    let containers = format!("{CONTAINER_LINKS}+");
    let links = [containers.as_str(), overlay];
    let forwarding = before_default_drop(listed, "FORWARD");
    let mut commands = if forwarding.is_some() { published_ports(listed) } else { Vec::new() };
    let mut add_chain = |name: &str, rules: Vec<String>, place: String| {
        commands.push(format!("-N {name}"));
        commands.extend(rules.iter().map(|rule| format!("-A {name} {rule}")));
        commands.push(format!("{place} -j {name}"));
    };

    if let Some(place) = before_default_drop(listed, "INPUT") {
        let mut rules = Vec::from(links.map(|link| format!("-i {link} {REPLIES}")));
        if !is_v6 {
            rules.extend(
                ["udp", "tcp"]
                    .map(|protocol| format!("-i {containers} -d {RESOLVER} -p {protocol} --dport 53 -j ACCEPT")),
            );
            rules.push(format!("-i {overlay} -p icmp --icmp-type echo-request -j ACCEPT"));
        }
        let nodes = host.nodes.iter().filter(|node| node.is_ipv6() == is_v6).map(|node| format!("-s {node}"));
        for client in nodes.chain([format!("-i {containers}")]) {
            rules.extend(
                host.ports.iter().map(|(port, protocol)| format!("{client} -p {protocol} --dport {port} -j ACCEPT")),
            );
        }
        add_chain("WARREN-INPUT", rules, place);
    }
    if let Some(place) = before_default_drop(listed, "OUTPUT") {
        let mut rules = Vec::from(links.map(|link| format!("-o {link} -j ACCEPT")));
        // The node's connections to virtual addresses still have their first route here.
        rules.push("-o lo -m conntrack --ctstate DNAT -j ACCEPT".to_owned());
        add_chain("WARREN-OUTPUT", rules, place);
    }
    if let Some(place) = forwarding {
        // Only the default keeps other links from the ports that Docker's containers have not published.
        let mut rules = Vec::from_iter(bridges_of_docker(listed).map(|bridge| format!("-o {bridge} -j RETURN")));
        rules.push(format!("-i {containers} -j ACCEPT"));
        // From overlay to overlay, it relays for nodes behind NAT.
        rules.extend(links.map(|link| format!("-i {overlay} -o {link} -j ACCEPT")));
        rules.extend(
            [format!("-o {containers}"), format!("-i {overlay}"), format!("-o {overlay}")]
                .map(|link| format!("{link} {REPLIES}")),
        );
        rules.push(format!("-m connmark --mark {PUBLISHED}/{PUBLISHED} -j {PORTS}"));
        add_chain("WARREN-FORWARD", rules, place);
    }
    commands
}

fn bridges_of_docker(listed: &str) -> impl Iterator<Item = &str> {
    listed.lines().filter_map(|line| match words(line)[..] {
        ["-A", _, "-o", bridge, "-j", "DOCKER"] => Some(bridge),
        _ => None,
    })
}

/// Returns the rules of a chain that are not Warren's, without `-A CHAIN`.
fn rules_of<'a>(listed: &'a str, chain: &'a str) -> impl Iterator<Item = &'a str> {
    let others = listed.lines().filter(|line| !is_own(line));
    others.filter_map(move |line| line.strip_prefix("-A ")?.strip_prefix(chain)?.strip_prefix(' '))
}

/// Returns how the names of ufw's chains begin, if it is enabled. A disabled ufw leaves them empty.
fn ufw(listed: &str) -> Option<&'static str> {
    ["ufw", "ufw6"].into_iter().find(|prefix| rules_of(listed, &format!("{prefix}-before-input")).next().is_some())
}

/// If a built-in chain drops what no rule has accepted, returns the command that adds a rule before that.
fn before_default_drop(listed: &str, chain: &str) -> Option<String> {
    let drops_all = |rule: &str| matches!(words(rule)[..], ["-j", target, ..] | ["-m", "comment", "--comment", _, "-j", target, ..] if is_refusal(target));
    let last_rule = rules_of(listed, chain).position(drops_all);
    let has_policy = listed.lines().any(|line| line == format!("-P {chain} DROP"));
    match (last_rule, ufw(listed)) {
        (Some(at), _) => Some(format!("-I {chain} {}", at + 1)),
        (None, Some(ufw)) => has_policy.then(|| format!("-A {ufw}-after-{}", chain.to_lowercase())),
        // By its number, so that it moves behind the rules that the admin appends.
        (None, None) => has_policy.then(|| format!("-I {chain} {}", rules_of(listed, chain).count() + 1)),
    }
}

fn is_refusal(target: &str) -> bool {
    matches!(target, "DROP" | "REJECT")
}

/// Returns the commands that copy the admin's chains for the machine's own ports, so that they decide on published ports
/// too. The originals never see those connections, which are forwarded.
fn published_ports(listed: &str) -> Vec<String> {
    let copy = |number: usize| if number == 0 { PORTS.to_owned() } else { format!("{PORTS}-{number}") };
    let mut originals = vec![ufw(listed).map_or_else(|| "INPUT".to_owned(), |ufw| format!("{ufw}-user-input"))];
    let mut rules = Vec::new();
    let mut number = 0;
    while let Some(chain) = originals.get(number).cloned() {
        for (matches, action) in rules_of(listed, &chain).map(for_forwarded) {
            let action = match action[..] {
                [jump, target] if listed.lines().any(|line| line.strip_prefix("-N ") == Some(target)) => {
                    let number = originals.iter().position(|known| known == target).unwrap_or_else(|| {
                        originals.push(target.to_owned());
                        originals.len() - 1
                    });
                    format!("{jump} {}", copy(number))
                }
                // A rule without a target counts attempts for `ufw limit`.
                [] | [_, "ACCEPT" | "DROP" | "REJECT" | "RETURN", ..] => action.join(" "),
                _ => continue,
            };
            rules.extend(matches.iter().map(|matched| format!("-A {} {matched}{action}", copy(number))));
        }
        number += 1;
    }
    if before_default_drop(listed, "INPUT").is_none() {
        rules.push(format!("-A {PORTS} -j ACCEPT"));
    }
    (0..originals.len()).map(|number| format!("-N {}", copy(number))).chain(rules).collect()
}

/// Splits a rule into alternative matches, which are for the destination before translation, and the words of its target.
fn for_forwarded(rule: &str) -> (Vec<String>, Vec<&str>) {
    let words = words(rule);
    let mut rest = words.as_slice();
    let mut kept = String::new();
    // A list of ports needs one rule for each.
    let mut ports = vec![String::new()];
    let port = |not: &str, port: &str| format!("-m conntrack {not}--ctorigdstport {port} ");
    loop {
        let not = if rest.first() == Some(&"!") { "! " } else { "" };
        rest = match &rest[usize::from(!not.is_empty())..] {
            [] | ["-j" | "-g", ..] => break,
            ["-m", "multiport", "!", "--dports", list, rest @ ..] => {
                kept.extend(list.split(',').map(|excluded| port("! ", excluded)));
                rest
            }
            ["-m", "multiport", "--dports", list, rest @ ..] | ["--dport", list, rest @ ..] => {
                ports = list.split(',').map(|one| port(not, one)).collect();
                rest
            }
            ["-d", address, rest @ ..] => {
                kept += &format!("-m conntrack {not}--ctorigdst {address} ");
                rest
            }
            [word, rest @ ..] => {
                kept += &format!("{not}{word} ");
                rest
            }
        };
    }
    (ports.iter().map(|port| format!("{kept}{port}")).collect(), rest.to_vec())
}

/// Splits a rule at the spaces that are not within quotes.
pub(in crate::firewall) fn words(rule: &str) -> Vec<&str> {
    let mut is_quoted = false;
    let mut is_escaped = false;
    let is_separator = |character| {
        is_quoted ^= character == '"' && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
        character == ' ' && !is_quoted
    };
    rule.split(is_separator).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chains_are_added_only_before_a_default_that_drops() {
        let jumps = |listed| {
            let commands = additions(listed, "overlay", false, &HostServices::default()).into_iter();
            Vec::from_iter(commands.filter(|command| !command[3..].starts_with(PREFIX)))
        };
        assert!(jumps("-P INPUT ACCEPT\n-P FORWARD ACCEPT\n-A FORWARD -s 192.0.2.1/32 -j DROP").is_empty());
        assert_eq!(jumps("-P FORWARD DROP\n-A FORWARD -j DOCKER-USER"), ["-I FORWARD 2 -j WARREN-FORWARD"]);
        assert_eq!(jumps("-P INPUT DROP\n-A ufw-before-input -i lo -j ACCEPT"), ["-A ufw-after-input -j WARREN-INPUT"]);
        let rejecting =
            "-A INPUT -i lo -j ACCEPT\n-A INPUT -j WARREN-INPUT\n-A INPUT -j REJECT --reject-with icmp-host-prohibited";
        assert_eq!(jumps(rejecting), ["-I INPUT 2 -j WARREN-INPUT"]);
    }

    #[test]
    fn published_ports_follow_the_rules_for_the_machines_own() {
        assert_eq!(
            published_ports("-P INPUT ACCEPT\n-P FORWARD DROP"),
            ["-N WARREN-PUBLISHED", "-A WARREN-PUBLISHED -j ACCEPT"]
        );
        let listed = r#"-P INPUT DROP
-N banned
-A banned ! -s 192.0.2.0/24 -j DROP
-A INPUT -p tcp -m tcp --dport 80 -j banned
-A INPUT -p tcp -j LOG
-A INPUT -d 192.0.2.1/32 -p udp -m multiport --dports 53,90:99 -m comment --comment "a -j DROP" -j ACCEPT"#;
        let udp = r#"-m conntrack --ctorigdst 192.0.2.1/32 -p udp -m comment --comment "a -j DROP" -m conntrack"#;
        let expected = [
            "-N WARREN-PUBLISHED",
            "-N WARREN-PUBLISHED-1",
            "-A WARREN-PUBLISHED -p tcp -m tcp -m conntrack --ctorigdstport 80 -j WARREN-PUBLISHED-1",
            &format!("-A WARREN-PUBLISHED {udp} --ctorigdstport 53 -j ACCEPT"),
            &format!("-A WARREN-PUBLISHED {udp} --ctorigdstport 90:99 -j ACCEPT"),
            "-A WARREN-PUBLISHED-1 ! -s 192.0.2.0/24 -j DROP",
        ];
        assert_eq!(published_ports(listed), expected);
    }
}
