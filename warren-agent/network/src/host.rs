//! The node's own network settings: forwarding, loopback routing, and loading of nftables rules.

use std::{collections::BTreeSet, fs, io, net::IpAddr, path::Path};

use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily,
    nftables::{GenAttribute, GenMessage, NfTablesMessage},
};
use rtnetlink::{
    packet_core::{NLM_F_ACK, NLM_F_REQUEST},
    sys::protocols::NETLINK_NETFILTER,
};
use serde::{Deserialize, Serialize};
use tokio::process::Child;

use super::{
    CONTAINER_LINKS, Error, exchange,
    table::{TABLE, chain},
};
use crate::tool;

/// The address families, as both `/proc/sys/net` and nftables name them.
pub(super) const FAMILIES: [&str; 2] = ["ipv4", "ipv6"];

/// Identifies the `forwarding` setting of a link.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Forwarding {
    /// One of [`FAMILIES`].
    pub(super) family: String,
    pub(super) link: String,
}

impl Forwarding {
    fn path(&self) -> String {
        format!("/proc/sys/net/{}/conf/{}/forwarding", self.family, self.link)
    }
}

fn write(path: &str, value: &str) -> Result<(), Error> {
    // Skip unchanged values: on a read-only `/proc/sys`, writing them would fail needlessly.
    if fs::read_to_string(path).is_ok_and(|known| known.trim() == value) {
        return Ok(());
    }
    fs::write(path, value).map_err(|source| Error::Io { action: format!("setting {path} to {value}"), source })
}

/// Enables IP forwarding. With IPv6 forwarding, a node ignores router advertisements unless `accept_ra` is 2, so that
/// is set on links that accept them.
pub(super) fn forward(v6: bool) -> Result<(), Error> {
    write("/proc/sys/net/ipv4/ip_forward", "1")?;
    if v6 {
        let links = fs::read_dir("/proc/sys/net/ipv6/conf").into_iter().flatten().flatten();
        // Existing links except containers', which must not accept router advertisements.
        let is_own = |name: &str| !matches!(name, "all" | "default") && !is_containers(name);
        let links = links.filter(|link| link.file_name().to_str().is_some_and(is_own));
        for link in links {
            let accept = link.path().join("accept_ra");
            if fs::read_to_string(&accept).is_ok_and(|accepts| accepts.trim() == "1") {
                write(&accept.to_string_lossy(), "2")?;
            }
        }
        write("/proc/sys/net/ipv6/conf/all/forwarding", "1")?;
    }
    // The kernel copies the global settings above to every link only when their value changes. Forwarding may have been
    // switched off on a single link since.
    for setting in links_that_do_not_forward(v6) {
        write(&setting.path(), "1")?;
    }
    Ok(())
}

/// Disables IP forwarding on all links.
pub(super) fn stop_forwarding(family: &str) -> Result<(), Error> {
    write(&format!("/proc/sys/net/{family}/conf/all/forwarding"), "0")
}

/// Whether IP forwarding is enabled on all links, as by [`forward`].
pub(super) fn forwards(v6: bool) -> bool {
    links_that_do_not_forward(v6).is_empty()
}

/// Returns the `forwarding` settings that are 0.
pub(super) fn links_that_do_not_forward(v6: bool) -> Vec<Forwarding> {
    let families = if v6 { &FAMILIES[..] } else { &FAMILIES[..1] };
    let is_off = |setting: &Forwarding| fs::read_to_string(setting.path()).is_ok_and(|printed| printed.trim() == "0");
    families.iter().flat_map(|family| forwarding_settings(family)).filter(is_off).collect()
}

/// Returns the `forwarding` settings of one of [`FAMILIES`], including `all` and `default`.
pub(super) fn forwarding_settings(family: &str) -> impl Iterator<Item = Forwarding> {
    let links = fs::read_dir(format!("/proc/sys/net/{family}/conf")).into_iter().flatten().flatten();
    links.filter_map(|link| Some(Forwarding { family: family.to_owned(), link: link.file_name().into_string().ok()? }))
}

/// Whether this machine has IPv6: it may be switched off at boot, or by sysctl.
pub(super) fn has_ipv6() -> bool {
    let is_off = |scope: &str| {
        let printed = fs::read_to_string(format!("/proc/sys/net/ipv6/conf/{scope}/disable_ipv6"));
        printed.map_or(true, |printed| printed.trim() != "0")
    };
    !["all", "default", "lo"].into_iter().any(is_off)
}

/// Allows the node's connections to a published port on 127.0.0.1 to be routed to containers on this link. The nftables
/// rules drop traffic from the link to loopback addresses. Succeeds if the link does not exist.
pub(super) fn enable_route_localnet(link: &str) -> Result<(), Error> {
    let path = format!("/proc/sys/net/ipv4/conf/{link}/route_localnet");
    match write(&path, "1") {
        Err(Error::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// The machine's own addresses.
#[must_use]
pub fn addresses() -> BTreeSet<IpAddr> {
    let address = |link: nix::ifaddrs::InterfaceAddress| {
        let address = link.address?;
        let v4 = address.as_sockaddr_in().map(|v4| IpAddr::from(v4.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|v6| v6.ip().into()))
    };
    nix::ifaddrs::getifaddrs().map(|links| links.filter_map(address).collect()).unwrap_or_default()
}

/// Whether a link is a container's.
pub(super) fn is_containers(link: &str) -> bool {
    link.starts_with(CONTAINER_LINKS)
}

/// Returns the number of changes of nftables rules since this network namespace was created, by any program; `None` if
/// the kernel does not report it.
pub(super) fn rules_generation() -> Option<u32> {
    let header = NetfilterHeader::new(NetfilterProtoFamily::Unspec, 0, 0);
    let request = NfTablesMessage::GetGen(GenMessage { attributes: Vec::new() });
    let mut generation = None;
    let read = |answer: NetfilterMessage| {
        if let NetfilterMessageInner::NfTables(NfTablesMessage::NewGen(answer)) = answer.inner {
            generation = answer.attributes.iter().find_map(|attribute| match attribute {
                GenAttribute::Id(id) => Some(*id),
                _ => None,
            });
        }
    };
    let socket = exchange::open(NETLINK_NETFILTER).ok()?;
    exchange::ask(&socket, NLM_F_REQUEST | NLM_F_ACK, NetfilterMessage::new(header, request), read).ok()?;
    generation
}

/// Returns the nftables rules as the kernel lists them, or `None` if it has none.
///
/// # Errors
///
/// When `nft` fails for another reason: the rules may be there.
pub(super) async fn list_rules() -> Result<Option<String>, Error> {
    // `-n` lists ports as numbers instead of names.
    let nft = tool::spawn("nft", &["-n", "list", "table", "inet", TABLE]).map_err(cannot_run_nft)?;
    match tool::feed(nft, "").await.map_err(|error| error.to_string()) {
        Ok(rules) => Ok(Some(rules)),
        Err(why) if why.contains("No such file or directory") => Ok(None),
        Err(why) => Err(Error::Rules(why)),
    }
}

/// Loads nftables rules in one transaction.
pub(super) async fn load_rules(rules: &str) -> Result<(), Error> {
    feed_nft(spawn_nft(), rules).await
}

/// Checks that the kernel would accept these rules in a chain.
pub(super) async fn check_rules(rules: &[String]) -> Result<(), Error> {
    let table = format!("table inet {TABLE}-trial {{\n{}}}\n", chain("trial", rules));
    feed_nft(tool::spawn("nft", &["--check", "-f", "-"]), &table).await
}

/// Starts `nft` in this thread's network namespace, for [`feed_nft`].
pub(super) fn spawn_nft() -> io::Result<Child> {
    tool::spawn("nft", &["-f", "-"])
}

/// Has `nft` load these rules, and waits for it.
pub(super) async fn feed_nft(nft: io::Result<Child>, rules: &str) -> Result<(), Error> {
    tool::feed(nft.map_err(cannot_run_nft)?, rules).await.map(drop).map_err(|error| Error::Rules(error.to_string()))
}

fn cannot_run_nft(source: io::Error) -> Error {
    match source.kind() {
        io::ErrorKind::NotFound => Error::NoNft,
        _ => Error::Io { action: "running nft".to_owned(), source },
    }
}

/// Whether a path exists, mount point or not.
pub(super) fn exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}
