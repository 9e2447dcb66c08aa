//! Keeps this manager in the Raft group, under the address and hostname that its machine has at the moment.

use std::{collections::BTreeSet, net::SocketAddr, path::PathBuf, time::Duration};

use tokio::sync::watch;
use tonic::transport::Channel;
use warren_pki::OwnAddress;
use warren_proto::v1::{self, cluster_client::ClusterClient};
use warren_raft::{Member, Node};

use super::{Error, Options, hostname};
use crate::{data::formation, peers::Peers, state::State};

/// Interval between checks of address and hostname, and between attempts to have them recorded.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Time without a message from a leader, or from a leader's majority, after which a manager looks for the others.
const ISOLATED_AFTER: Duration = Duration::from_secs(3);

/// Interval between checks whether this manager was removed, and the timeout of each request.
const REMOVAL_CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// Number of rejections after which a manager that has never joined the Raft group counts as removed. The managers that
/// it asks may not have received its admission yet.
const REFUSALS: u32 = 3;

/// The address at which others reach this manager.
#[derive(Clone, Debug)]
pub(super) enum Advertised {
    /// HOST:PORT from the options.
    Fixed(String),
    /// The port of this listener, at the machine's address.
    Detected(SocketAddr, OwnAddress),
}

impl Advertised {
    pub(super) fn of(options: &Options) -> Result<Self, Error> {
        Ok(match &options.advertise_addr {
            Some(address) => {
                warren_pki::check_address(address).map_err(|_| Error::Advertised(address.clone()))?;
                Self::Fixed(address.clone())
            }
            None if options.listen_addr.ip().is_unspecified() => {
                Self::Detected(options.listen_addr, OwnAddress::default())
            }
            None => Self::Fixed(options.listen_addr.to_string()),
        })
    }

    /// Returns the address. Until the machine has one, as before its first DHCP lease, the `recorded` one stays.
    pub(super) fn current(&self, recorded: Option<String>) -> String {
        match self {
            Self::Fixed(address) => address.clone(),
            Self::Detected(listener, own) => {
                let own = own.get().filter(|own| own.is_ipv4() || listener.is_ipv6());
                let detected = own.map(|own| SocketAddr::new(own, listener.port()).to_string());
                detected.or(recorded).unwrap_or_else(|| listener.to_string())
            }
        }
    }
}

/// This manager's place in the Raft group. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Membership {
    pub(super) raft: Node,
    pub(super) state: watch::Receiver<State>,
    pub(super) peers: Peers,
    pub(super) advertised: Advertised,
    /// The manager's data directory.
    pub(super) directory: PathBuf,
}

impl Membership {
    /// Sets `removed` when the manager is removed from the cluster. `hostname` is what the machine was last called.
    /// Never ends.
    pub(super) async fn run(self, hostname: Option<String>, removed: watch::Sender<bool>) {
        let report_removal = async {
            self.removal().await;
            let directory = self.directory.display();
            tracing::error!(
                "this manager was removed from the cluster: stop it; to join again, move {directory} away first"
            );
            removed.send_replace(true);
        };
        tokio::join!(self.follow_address(), self.follow_hostname(hostname), self.find_others(), report_removal);
    }

    /// Returns a connection to this manager, which forwards calls to the leader.
    pub(super) fn own_channel(&self) -> Result<Channel, warren_pki::Error> {
        self.peers.channel(&self.address())
    }

    /// Returns what the Raft group has recorded about this manager.
    fn recorded(&self) -> Option<Member> {
        self.raft.status().members.into_iter().find(|member| member.id == self.raft.id())
    }

    fn address(&self) -> String {
        self.advertised.current(self.recorded().map(|own| own.address))
    }

    /// Returns the addresses from `warren cluster join`, which may be run at any time.
    fn hints(&self) -> Vec<String> {
        let hints = formation::managers(&self.directory);
        hints
            .inspect_err(|error| tracing::warn!(%error, "cannot read the addresses of the managers"))
            .unwrap_or_default()
    }

    fn is_isolated(&self) -> bool {
        let status = self.raft.status();
        let silence = if status.is_leader { status.quorum_age } else { status.leader_silent_for };
        silence.is_none_or(|silence| silence >= ISOLATED_AFTER)
    }

    /// Exchanges addresses with the other managers while this one is isolated or has moved. Never ends.
    async fn find_others(&self) {
        let mut hearsay = BTreeSet::new();
        loop {
            let address = self.address();
            self.raft.refresh_addresses(&address);
            if self.recorded().is_some_and(|own| own.address != address || self.is_isolated()) {
                hearsay = self.raft.announce(hearsay.into_iter().chain(self.hints())).await;
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Enters the Raft group, as a voter unless it was demoted, and has each new address recorded. Never ends.
    async fn follow_address(&self) {
        let (mut has_entered, mut logged) = (false, None);
        loop {
            let (address, own) = (self.address(), self.recorded());
            let votes = self.state.borrow().manager(self.raft.id()).is_none_or(|manager| manager.voter);
            has_entered |= own.as_ref().is_some_and(|own| own.voter || !votes);
            if !has_entered || own.is_some_and(|own| own.address != address) {
                let problem = self.enter(&address).await.err();
                if let Some(error) = problem.as_ref().filter(|_| problem != logged) {
                    tracing::warn!(error, address, "could not join the Raft group; retrying");
                }
                logged = problem;
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    async fn enter(&self, address: &str) -> Result<(), String> {
        if self.raft.status().is_leader {
            return self.raft.add_voter(self.raft.id(), address).await.map_err(|error| error.to_string());
        }
        let mut problems = BTreeSet::new();
        for other in self.others() {
            let Ok(channel) = self.peers.channel(&other) else { continue };
            let request = v1::EnterManagerRequest { address: address.to_owned(), hostname: String::new() };
            match ClusterClient::new(channel).enter_manager(request).await {
                Ok(_) => return Ok(()),
                Err(status) => problems.insert(format!("{other}: {}", status.message())),
            };
        }
        Err(Vec::from_iter(problems).join("; "))
    }

    /// Returns the addresses of the other members, then those from `warren cluster join`.
    fn others(&self) -> Vec<String> {
        let (members, mut hints) = (self.raft.addresses_of_others(), self.hints());
        hints.retain(|hint| !members.contains(hint));
        [members, hints].concat()
    }

    /// Renames the manager with its machine, unless it was given another name than the machine's. Never ends.
    async fn follow_hostname(&self, mut known: Option<String>) {
        loop {
            let current = hostname();
            let is_settled = match &known {
                Some(known) => *known != current && self.rename(known, &current).await,
                None => true,
            };
            if is_settled {
                if let Err(error) = formation::store_hostname(&self.directory, &current) {
                    tracing::warn!(%error, "cannot save the hostname");
                }
                known = Some(current);
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Renames the manager if it is called `from`. Returns whether nothing is left to do.
    async fn rename(&self, from: &str, to: &str) -> bool {
        let state = self.state.borrow().clone();
        let (Some(manager), Ok(channel)) = (state.manager(self.raft.id()), self.own_channel()) else { return false };
        if self.is_isolated() {
            return false;
        }
        let request = v1::EnterManagerRequest { address: self.address(), hostname: to.to_owned() };
        manager.hostname != from || ClusterClient::new(channel).enter_manager(request).await.is_ok()
    }

    /// Returns when this manager was removed. Removed managers are not notified, so it asks the others while it hears
    /// from no leader.
    async fn removal(&self) {
        let mut refusals = 0;
        loop {
            tokio::time::sleep(REMOVAL_CHECK_INTERVAL).await;
            let status = self.raft.status();
            if !status.is_leader && self.is_isolated() && self.is_refused().await {
                refusals += 1;
                if !status.members.is_empty() || refusals >= REFUSALS {
                    return;
                }
            }
        }
    }

    /// Whether another manager says that this one is no member.
    async fn is_refused(&self) -> bool {
        let others = if self.raft.status().members.is_empty() { self.hints() } else { self.raft.addresses_of_others() };
        for channel in others.iter().filter_map(|other| self.peers.channel(other).ok()) {
            let mut cluster = ClusterClient::new(channel);
            let asked = cluster.get_cluster_info(v1::GetClusterInfoRequest {});
            if let Ok(Err(refused)) = tokio::time::timeout(REMOVAL_CHECK_INTERVAL, asked).await
                && refused.code() == tonic::Code::PermissionDenied
            {
                return true;
            }
        }
        false
    }
}
