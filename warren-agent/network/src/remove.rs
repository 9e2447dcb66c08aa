//! Removes the network of an agent that is not used any more.

use std::fs;

use super::{
    Error, Options, RESOLVER, firewall, host, namespace, netlink::Netlink, overlay::VXLAN_LINK, resets, ruleset, table,
    transit::UnroutedLinks, wireguard::WireGuard,
};
use crate::directory::Directory;

/// Removes the nftables rules, links, addresses, routes and network namespaces that an agent with these options has set
/// up. IP forwarding stays enabled only if others may need it. `node_id` is part of the name of the WireGuard link.
///
/// # Errors
///
/// When `nft` is missing, or the kernel refuses a removal.
pub async fn remove(options: &Options, node_id: Option<&str>) -> Result<(), Error> {
    firewall::remove(node_id.unwrap_or_default()).await;
    for table in [table::TABLE, resets::TABLE] {
        // A table that does not exist cannot be deleted.
        host::load_rules(&format!("add table inet {table}\ndelete table inet {table}\n")).await?;
    }
    let netlink = Netlink::here()?;
    if let Some(node_id) = node_id {
        WireGuard::remove(&netlink, node_id).await?;
    }
    for (_, link, _) in netlink.links().await? {
        if host::is_containers(&link) || link == VXLAN_LINK {
            netlink.remove_link(&link).await?;
        }
    }
    UnroutedLinks::load(options)?.restore()?;
    let addressing = Directory::open(&options.data_dir).addressing();
    if let (Some(addressing), Some(loopback)) = (addressing, netlink.index("lo").await?) {
        for network in ruleset::virtual_networks(&addressing) {
            netlink.remove_route(*network, loopback).await?;
        }
        let is_own =
            |address| address == RESOLVER || addressing.cluster.iter().any(|network| network.contains(&address));
        netlink.remove_addresses(loopback, is_own).await?;
    }
    let failed = |source| Error::Io { action: format!("removing {}", options.run_dir.display()), source };
    for entry in fs::read_dir(&options.run_dir).into_iter().flatten().flatten() {
        namespace::remove(&entry.path()).map_err(failed)?;
    }
    // It may not exist.
    let _ = fs::remove_dir(&options.run_dir);
    Ok(())
}
