//! Registers the node, with the hostname and the address that its machine has at the moment.

use std::net::IpAddr;

use tonic::{Status, transport::Channel};
use warren_pki::OwnAddress;
use warren_proto::v1::{self, nodes_client::NodesClient};

use crate::{directory::Addressing, network::machine_addresses, node::Hostname};

/// What a node says about itself.
#[derive(Debug)]
pub(crate) struct Registration {
    pub(crate) hostname: Hostname,
    /// Address at which other nodes reach this one; detected if `None`.
    pub(crate) address: Option<IpAddr>,
    pub(crate) detected: OwnAddress,
    /// All that does not change while the agent runs.
    pub(crate) description: v1::NodeDescription,
    pub(crate) wireguard_public_key: String,
}

/// The hostname and the address that a node asks for.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Whereabouts {
    hostname: String,
    address: Option<IpAddr>,
}

impl Registration {
    pub(super) fn whereabouts(&self) -> Whereabouts {
        Whereabouts { hostname: self.hostname.wanted(), address: self.address.or_else(|| self.detected.get()) }
    }

    /// Registers the node, and returns its subnets and the cluster's networks. Invalid prefixes are left out.
    pub(super) async fn send(&self, channel: Channel, node_id: &str, at: &Whereabouts) -> Result<Addressing, Status> {
        let address = at.address.map(|address| address.to_string()).unwrap_or_default();
        let description = v1::NodeDescription { hostname: at.hostname.clone(), address, ..self.description.clone() };
        let request = v1::RegisterNodeRequest {
            node_id: node_id.to_owned(),
            description: Some(description),
            wireguard_public_key: self.wireguard_public_key.clone(),
            addresses: machine_addresses().iter().map(ToString::to_string).collect(),
        };
        let registered = NodesClient::new(channel).register_node(request).await?.into_inner();
        self.hostname.registered(&at.hostname, &registered);
        let prefixes = |list: &[String]| list.iter().filter_map(|prefix| prefix.parse().ok()).collect();
        let node = registered.node.unwrap_or_default();
        Ok(Addressing {
            node_id: node.id,
            subnets: prefixes(&node.subnets),
            cluster: prefixes(&registered.cluster_networks),
        })
    }
}
