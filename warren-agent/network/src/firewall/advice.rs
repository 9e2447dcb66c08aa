//! Puts a failed proof into words: what is blocked, by which chain, and a change that outlasts a reboot. Pure functions.

use std::collections::BTreeSet;

use warren_spec::Overlay;

use super::{
    Blocked,
    foreign::{ForeignRules, Frontend, PortRule, Suspect},
    proof::{OpenPort, Proof},
};
use crate::{CONTAINER_LINKS, overlay::VXLAN_LINK};

/// Number of closed ports that are named.
const NAMED_PORTS: usize = 3;

pub(super) fn explain(proof: &Proof, ports: &BTreeSet<OpenPort>, foreign: &ForeignRules, overlay: &str) -> Blocked {
    // A datagram that gets no answer proves nothing, so UDP is judged by the rules, and only by those of ufw.
    let is_denied =
        |port: &&OpenPort| foreign.ufw_denies_by_default() && foreign.rule_for(**port) != Some(PortRule::Opens);
    let udp = ports.iter().filter(|port| port.is_udp).filter(is_denied);
    let unintended =
        proof.closed.iter().chain(udp).filter(|port| foreign.rule_for(**port) != Some(PortRule::Restricts));
    let (restricted, closed): (Vec<_>, Vec<_>) =
        unintended.partition(|port| foreign.rule_for(**port) == Some(PortRule::TrustsSome));
    Blocked {
        containers: of_containers(proof, foreign, overlay),
        ports: of_ports("clients cannot", &closed, foreign),
        restricted_ports: of_ports("only trusted networks can", &restricted, foreign),
        overlay_advice: of_overlay(foreign, overlay).unwrap_or_default(),
    }
}

fn of_overlay(foreign: &ForeignRules, overlay: &str) -> Option<String> {
    let number = if overlay == VXLAN_LINK { Overlay::Vxlan } else { Overlay::WireGuard }.port();
    let port = OpenPort { number, is_udp: true, is_forwarded: false };
    let suspect = foreign.suspects("input").into_iter().next()?;
    if foreign.rule_for(port) < Some(PortRule::Opens) {
        return Some(to_open(&suspect, &[port]));
    }
    (suspect.frontend == Frontend::Nftables).then(|| in_nftables(&suspect, &accept_pings(overlay)))
}

fn accept_pings(overlay: &str) -> String {
    format!("iifname \"{overlay}\" icmp type echo-request accept")
}

fn of_containers(proof: &Proof, foreign: &ForeignRules, overlay: &str) -> Option<String> {
    let (what, hook) = match proof {
        Proof { forwarding_fails: true, .. } => ("containers cannot reach each other", "forward"),
        Proof { lookup_fails: true, .. } => ("containers cannot reach the DNS resolver", "input"),
        Proof { node_fails: true, .. } => ("the ingress cannot reach containers", "output"),
        Proof { .. } => return None,
    };
    let Some(suspect) = foreign.suspects(hook).into_iter().next() else {
        return Some(format!(
            "{what}: look in `nft list ruleset` for a rule that drops the packets of the links {CONTAINER_LINKS}*"
        ));
    };
    let containers = format!("{CONTAINER_LINKS}*");
    let cure = match (suspect.frontend, hook) {
        (Frontend::Nftables, "forward") => in_nftables(
            &suspect,
            &format!(
                "iifname \"{containers}\" accept; iifname \"{overlay}\" accept; ct state established,related accept"
            ),
        ),
        (Frontend::Nftables, "input") => {
            in_nftables(&suspect, &format!("iifname \"{containers}\" th dport 53 accept; {}", accept_pings(overlay)))
        }
        (Frontend::Nftables, _) => {
            in_nftables(&suspect, &format!("oifname \"{containers}\" accept; oifname \"{overlay}\" accept"))
        }
        (Frontend::Firewalld, _) => format!(
            "run `firewall-cmd --permanent --zone=trusted --change-interface={CONTAINER_LINKS}+ --change-interface={overlay} \
             && firewall-cmd --reload`"
        ),
        (Frontend::Ufw | Frontend::Iptables, _) => format!(
            "run the agent without --no-firewall-rules, and remove any rule that drops the packets of the links \
             {containers} before the chain WARREN-{}",
            suspect.chain
        ),
    };
    Some(format!("{what} through {}: {cure}", place(&suspect)))
}

fn of_ports(who: &str, closed: &[OpenPort], foreign: &ForeignRules) -> Option<String> {
    let first = closed.first()?;
    let suspect = foreign.suspects(if first.is_forwarded { "forward" } else { "input" }).into_iter().next();
    // In nftables, the two kinds of ports pass different chains.
    let is_by_chain = suspect.as_ref().is_some_and(|suspect| suspect.frontend == Frontend::Nftables);
    let alike = closed.iter().filter(|port| !is_by_chain || port.is_forwarded == first.is_forwarded);
    let named: Vec<_> = alike.copied().take(NAMED_PORTS).collect();
    let mut message = format!("{who} reach {}", each(&named, ", ", |port| port.to_string()));
    if closed.len() > named.len() {
        message += &format!(" and {} more", closed.len() - named.len());
    }
    Some(match suspect {
        Some(suspect) => format!("{message} through {}: {}", place(&suspect), to_open(&suspect, &named)),
        None => format!("{message}: look in `nft list ruleset` for a rule that drops their packets"),
    })
}

fn to_open(suspect: &Suspect<'_>, ports: &[OpenPort]) -> String {
    match suspect.frontend {
        Frontend::Ufw => format!("run `{}`", each(ports, " && ", |port| format!("ufw allow {port}"))),
        Frontend::Firewalld => {
            let options = each(ports, " ", |port| format!("--add-port={port}"));
            format!("run `firewall-cmd --permanent {options} && firewall-cmd --reload`")
        }
        Frontend::Iptables => {
            let command =
                |port: OpenPort| format!("iptables -I INPUT -p {} --dport {} -j ACCEPT", port.protocol(), port.number);
            format!("run `{} && netfilter-persistent save`", each(ports, " && ", command))
        }
        Frontend::Nftables => {
            let rule = |port: OpenPort| match port.is_forwarded {
                true => format!("meta l4proto {} ct original proto-dst {} accept", port.protocol(), port.number),
                false => format!("{} dport {} accept", port.protocol(), port.number),
            };
            in_nftables(suspect, &each(ports, "; ", rule))
        }
    }
}

fn in_nftables(Suspect { chain, .. }: &Suspect<'_>, rules: &str) -> String {
    format!("put `{rules}` first in chain {chain} in /etc/nftables.conf, and run `nft -f /etc/nftables.conf`")
}

fn place(Suspect { table, chain, frontend }: &Suspect<'_>) -> String {
    match frontend {
        Frontend::Ufw => "ufw".to_owned(),
        Frontend::Firewalld => "firewalld".to_owned(),
        Frontend::Iptables | Frontend::Nftables => format!("chain {chain} of table {table}"),
    }
}

fn each(ports: &[OpenPort], separator: &str, describe: impl Fn(OpenPort) -> String) -> String {
    ports.iter().copied().map(describe).collect::<Vec<_>>().join(separator)
}
