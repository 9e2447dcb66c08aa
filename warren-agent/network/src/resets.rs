//! Expires the kernel's tracking of connections to services as soon as they are reset, as when a container ends.
//!
//! The kernel would otherwise send a new connection from the same client port to the same container for 10 s, even if
//! that has been replaced. The nftables rules for this are in their own table, `warren-resets`, which stays when the
//! table `warren` is replaced.

use super::{CONTAINER_LINKS, conntrack::tcp_timeout};

/// Name of the table.
pub(super) const TABLE: &str = "warren-resets";

/// States of TCP connections in nftables, and the kernel's settings of their timeouts. All are listed: for a state that
/// a timeout policy leaves out, the built-in default would apply instead of the setting.
const STATES: [(&str, &str); 9] = [
    ("syn_sent", "syn_sent"),
    ("syn_recv", "syn_recv"),
    ("established", "established"),
    ("fin_wait", "fin_wait"),
    ("close_wait", "close_wait"),
    ("last_ack", "last_ack"),
    ("time_wait", "time_wait"),
    ("retrans", "max_retrans"),
    ("unack", "unacknowledged"),
];

/// Renders the table as one transaction that replaces an existing one, with the kernel's current settings.
pub(super) fn render() -> String {
    render_with(tcp_timeout)
}

fn render_with(setting: impl Fn(&str) -> Option<u32>) -> String {
    let seconds = STATES.iter().filter_map(|(state, name)| Some(format!("{state} : {}, ", setting(name)?)));
    let policy = seconds.collect::<String>() + "close : 0";
    let (mut timeouts, mut rules) = (String::new(), String::new());
    for (name, l3, family) in [("reset4", "ip", "ipv4"), ("reset6", "ip6", "ipv6")] {
        timeouts +=
            &format!("  ct timeout {name} {{\n    protocol tcp\n    l3proto {l3}\n    policy = {{ {policy} }}\n  }}\n");
        // To containers of this node and, through the overlay, of others.
        for links in [CONTAINER_LINKS, "warren-", "wg-"] {
            rules += &format!(
                "    ct status dnat meta nfproto {family} meta l4proto tcp oifname \"{links}*\" ct timeout set \"{name}\" accept\n"
            );
        }
    }
    // A chain of this type sees only a connection's first packet, unless an earlier one has translated its source.
    format!(
        "table inet {TABLE}\ndelete table inet {TABLE}\ntable inet {TABLE} {{\n{timeouts}  chain postrouting {{\n    \
         type nat hook postrouting priority 0; policy accept;\n{rules}  }}\n}}\n"
    )
}

#[cfg(test)]
mod tests {
    use super::render_with;

    #[test]
    fn conntrack_timeouts_keep_the_kernels_settings() {
        let rules = render_with(|setting| (setting != "unacknowledged").then_some(setting.len() as u32));
        let policy = "policy = { syn_sent : 8, syn_recv : 8, established : 11, fin_wait : 8, close_wait : 10, last_ack : 8, \
             time_wait : 9, retrans : 11, close : 0 }";
        assert_eq!(rules.matches(policy).count(), 2, "{rules}");
    }
}
