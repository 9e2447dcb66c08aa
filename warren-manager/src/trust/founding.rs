//! Parameters of a new cluster.

use std::time::Duration;

use ipnet::Ipv4Net;
use warren_spec::Overlay;

use std::net::IpAddr;

use crate::state::{ClusterNetwork, InvalidNetwork, SealedAuthority, State, TokenRole};

/// How long certificates are valid.
pub(crate) const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(90 * 24 * 3600);

/// Default lifetime of a join token.
pub(crate) const TOKEN_LIFETIME: Duration = Duration::from_secs(24 * 3600);

/// A cluster to create.
#[derive(Clone, Debug, Default)]
pub struct Founding {
    /// Its id; default: random.
    pub cluster_id: Option<String>,
    /// Its networks, which cannot be changed later.
    pub networks: Networks,
    /// Its overlay.
    pub overlay: Overlay,
    /// The certificate authority (CA) that signs members' certificates.
    pub authority: Option<SealedAuthority>,
    /// Its first join tokens: the hash of each token's secret, and its role.
    pub tokens: Vec<(String, TokenRole)>,
    /// Hostname of the first manager.
    pub hostname: String,
}

/// Networks of a new cluster. `None` selects the default.
#[derive(Clone, Copy, Debug, Default)]
pub struct Networks {
    /// Containers' addresses.
    pub containers: Option<Ipv4Net>,
    /// Services' virtual addresses.
    pub services: Option<Ipv4Net>,
    /// Whether to disable IPv6.
    pub no_v6: bool,
}

impl Networks {
    pub(crate) fn complete(self, usual: ClusterNetwork) -> Result<ClusterNetwork, InvalidNetwork> {
        let network = ClusterNetwork {
            containers: self.containers.unwrap_or(usual.containers),
            services: self.services.unwrap_or(usual.services),
            v6: usual.v6.filter(|_| !self.no_v6),
        };
        network.check().map(|()| network)
    }

    /// Says so once the state shows that the cluster was made with other networks.
    pub(crate) async fn warn_if_ignored(self, mut states: tokio::sync::watch::Receiver<State>) {
        let Ok(state) = states.wait_for(|state| state.cluster().is_some()).await else { return };
        if let Some(own) =
            state.cluster().map(|cluster| cluster.network).filter(|own| self.complete(*own).ok() != Some(*own))
        {
            tracing::warn!(containers = %own.containers, services = %own.services, "network options ignored: a cluster keeps its networks");
        }
    }

    /// Checks that this machine's address is in none of the networks, whose nftables rules would cut it off.
    ///
    /// # Errors
    ///
    /// If it is, or the networks are invalid.
    pub(crate) fn check_machine(self, own: IpAddr) -> Result<(), InvalidNetwork> {
        match self.complete(ClusterNetwork::of_random(0)) {
            Ok(network) => network.check_machine(own),
            Err(invalid) => Err(invalid),
        }
    }
}
