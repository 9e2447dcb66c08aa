//! A router that translates the addresses of one machine of a site.

use crate::{
    hosts::{Hosts, NETWORK, ip},
    site::Site,
    world::run,
};

/// A router between a machine and the site's network. It takes over the machine's address. Removed when dropped.
#[derive(Debug)]
pub struct Nat {
    namespace: String,
}

impl Nat {
    /// A home router: it gives each flow a random port, and lets only replies in. All have the same private network.
    #[must_use]
    pub fn at_home(site: &Site, at: usize) -> Self {
        let rules = "
            chain out { type nat hook postrouting priority srcnat; oifname uplink masquerade fully-random; }
            chain in { type filter hook input priority filter; iifname uplink drop; }";
        Self::new(site, at, "192.168.1", rules)
    }

    /// A cloud's gateway: all ports of the public address lead to the machine.
    #[must_use]
    pub fn in_cloud(site: &Site, at: usize) -> Self {
        let rules = "
            chain out { type nat hook postrouting priority srcnat; oifname uplink masquerade; }
            chain in { type nat hook prerouting priority dstnat; iifname uplink dnat to 172.31.0.2; }";
        Self::new(site, at, "172.31.0", rules)
    }

    /// The router is host 1 of the private /24 `network`, and the machine is host 2.
    fn new(site: &Site, at: usize, network: &str, rules: &str) -> Self {
        let machine = site.hosts.name(at);
        let router = format!("{machine}-nat");
        ip(&format!("netns add {router}"));
        ip(&format!("link set wire{at} netns {router}"));
        ip(&format!("link add uplink{at} type veth peer name uplink netns {router}"));
        ip(&format!("link set uplink{at} master {NETWORK} up"));
        for link in [&format!("wire{at}"), "uplink"] {
            ip(&format!("-n {router} link set {link} up"));
        }
        ip(&format!("-n {router} addr add {network}.1/24 dev wire{at}"));
        ip(&format!("-n {machine} -4 addr flush dev wire"));
        ip(&format!("-n {machine} addr add {network}.2/24 dev wire"));
        ip(&format!("-n {machine} route add default via {network}.1"));
        let script = format!("echo 1 >/proc/sys/net/ipv4/ip_forward; nft 'table ip nat {{ {rules}\n}}'");
        let _ = run("nsenter", &[&format!("--net=/run/netns/{router}"), "sh", "-ec", &script]).succeeded();

        let nat = Self { namespace: router };
        nat.set_public_address(site.address(at));
        nat
    }

    /// Gives the router an address of the site's network. It forgets all mappings, also if it has had that address.
    pub fn set_public_address(&self, address: &str) {
        let router = &self.namespace;
        ip(&format!("-n {router} -4 addr flush dev uplink"));
        ip(&format!("-n {router} addr add {address}/24 dev uplink"));
        ip(&format!("-n {router} route add default via {}", Hosts::ROUTER));
    }
}

impl Drop for Nat {
    fn drop(&mut self) {
        let _ = run("ip", &["netns", "del", &self.namespace]);
    }
}
