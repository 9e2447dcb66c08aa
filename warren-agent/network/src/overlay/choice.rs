//! Gives the node the overlay that the directory asks for, and removes any other.

use std::net::IpAddr;

use warren_agent_probes::{LinkKind, describe};
use warren_spec::Overlay;

use super::{OverlayBackend, OverlayLink, VXLAN_LINK, Vxlan};
use crate::{Error, Network, directory::Tables, host, narrow_mtu, overlay_mtu, peer, wireguard::WireGuard};

/// The overlay that a node should have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WantedOverlay {
    kind: Overlay,
    /// The node's address outside the overlay.
    address: Option<IpAddr>,
    /// A single node has no link, and so no open port. `None` until the managers have listed the nodes.
    has_other_nodes: Option<bool>,
}

impl Network {
    pub(crate) fn wanted_overlay(&self, tables: &Tables) -> WantedOverlay {
        WantedOverlay {
            kind: self.0.options.overlay_by(tables),
            address: self.address(tables),
            has_other_nodes: tables.own_entry().map(|_| tables.nodes.len() > 1),
        }
    }

    /// Sets up the overlay's link. `own` are the node's addresses in the cluster.
    pub(crate) async fn set_overlay(
        &self,
        wanted: WantedOverlay,
        node_id: &str,
        own: Vec<IpAddr>,
    ) -> Result<(), Error> {
        let WantedOverlay { kind, address, has_other_nodes } = wanted;
        let netlink = &self.0.netlink;
        // The cached directory may list an address that the machine had before a reboot.
        let present = address.filter(|address| host::addresses().contains(address)).or(self.0.first_address);
        let mtu = overlay_mtu(netlink, present, kind).await?;
        self.changing().mtu = mtu;
        let Some(has_other_nodes) = has_other_nodes else { return Ok(()) };
        if self.0.options.overlay.is_some_and(|setting| setting != kind) {
            tracing::warn!(overlay = ?kind, "the cluster's overlay applies, not this agent's: see `warren cluster update`");
        }

        // First, so that nothing is sent in clear because WireGuard cannot be set up.
        if !has_other_nodes || kind != Overlay::Vxlan {
            self.remove_vxlan().await?;
        }
        WireGuard::remove_former(netlink, node_id, &self.0.key).await?;
        if !has_other_nodes || kind != Overlay::WireGuard {
            WireGuard::remove(netlink, node_id).await?;
        }
        let (true, Some(address)) = (has_other_nodes, address) else {
            self.changing().overlay = None;
            return Ok(());
        };
        let backend = match kind {
            Overlay::WireGuard => {
                OverlayBackend::WireGuard(WireGuard::create(netlink, node_id, &self.0.key, mtu, own).await?)
            }
            Overlay::Vxlan => {
                let vxlan = Vxlan::create(netlink, address, mtu, own).await?;
                self.replace_shortcut(vxlan.link, LinkKind::Overlay).await;
                OverlayBackend::Vxlan(vxlan)
            }
        };
        self.changing().overlay = Some(OverlayLink::new(backend));
        Ok(())
    }

    async fn remove_vxlan(&self) -> Result<(), Error> {
        if self.0.netlink.index(VXLAN_LINK).await?.is_none() {
            return Ok(());
        }
        self.0.netlink.remove_link(VXLAN_LINK).await?;
        // Shortcuts may lead to that link.
        let shortcut = self.changing().shortcut.clone();
        if let Some(Err(error)) = shortcut.map(|shortcut| shortcut.revoke_all()) {
            tracing::warn!(error = describe(&error), "busy connections to other nodes may stall");
        }
        Ok(())
    }

    /// Whether the overlay's link still exists. True if there is no overlay.
    pub(crate) async fn has_overlay(&self) -> bool {
        let link = self.changing().overlay.as_ref().map(|overlay| (overlay.link().to_owned(), overlay.index()));
        match link {
            // If this is unknown, the link is not recreated.
            Some((name, index)) => self.0.netlink.index(&name).await.map_or(true, |found| found == Some(index)),
            None => true,
        }
    }

    /// Configures the ways to the other nodes. With `check_kernel`, also removes the routes to former ones.
    pub(crate) async fn set_peers(
        &self,
        wanted: WantedOverlay,
        tables: &Tables,
        check_kernel: bool,
    ) -> Result<(), Error> {
        let Some(mut overlay) = self.changing().overlay.take() else { return Ok(()) };
        // A node that has never answered is not silent, but its path is broken.
        let mut unreached = tables.silent.clone();
        let broken = self.changing().broken_paths.clone();
        unreached.extend(broken.into_iter().filter(|path| path.lost_size == 0).map(|path| path.node_id));

        let mut peers = peer::peers(tables, wanted.kind, &unreached);
        if wanted.kind == Overlay::Vxlan {
            // A node with a key expects encryption.
            peers.retain(|peer| peer.public_key.is_empty());
        }
        let narrow = self.changing().narrow_paths.clone();
        let mtu = narrow_mtu(self.changing().mtu);
        for peer in peers.iter_mut().filter(|peer| peer.leads_to_any(&narrow)) {
            peer.mtu = Some(mtu);
        }
        let mut outcome = overlay.set_peers(&self.0.netlink, peers).await;
        if check_kernel && outcome.is_ok() {
            outcome = match self.0.netlink.routes().await {
                Ok(routes) => overlay.remove_others(&self.0.netlink, &routes).await,
                Err(error) => Err(error),
            };
        }
        self.changing().overlay = Some(overlay);
        outcome
    }
}
