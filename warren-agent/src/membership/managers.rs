//! Chooses the manager that an agent connects to, and keeps the node's certificate and the managers' addresses current.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use parking_lot::{Mutex, MutexGuard};
use rand::seq::SliceRandom as _;
use tokio::sync::watch;
use tonic::transport::Channel;
use warren_backoff::Backoff;
use warren_pki::{Asked, Credentials, Dialer, Request};
use warren_proto::v1::{self, cluster_client::ClusterClient};

use super::{Admission, Error, load, note_registered, read_managers, write_managers};

/// Delays between attempts to confirm the node's trust bundle to the cluster.
const CONFIRM_BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(10));

/// Stands for the socket of this machine's manager among addresses, which all have a port.
const SOCKET: &str = "socket";

/// Connects to the cluster's managers. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Managers {
    data_dir: PathBuf,
    node_id: String,
    socket: PathBuf,
    /// Set once the node has joined a cluster or has enrolled.
    certificate: watch::Sender<Option<(Admission, Credentials)>>,
    /// Digest of the trust bundle that the cluster wants its members to use, once a manager has sent it.
    authorities: watch::Sender<Option<String>>,
    /// Id of the manager behind the socket; 0 until it has answered.
    local: Arc<AtomicU64>,
    leader: Arc<Mutex<Leader>>,
    round: Arc<Mutex<Round>>,
    vantage: watch::Sender<Vantage>,
}

/// Where the node is, as far as the addresses of managers are concerned.
#[derive(Clone, Debug, Default)]
enum Vantage {
    /// No manager has answered yet.
    #[default]
    Unknown,
    /// It reaches the managers where they say that they are.
    Inside,
    /// This manager advertises a private address, as in a cloud, and is reached at another.
    Outside { manager_id: u64, address: String },
}

/// The way to one manager.
#[derive(Debug)]
pub(crate) struct Route {
    pub(crate) dialer: Dialer,
    /// Whether it is the socket of this machine's manager.
    pub(crate) is_local: bool,
}

impl Route {
    /// Returns the IP address that it leads to, unless that is the one that its manager advertises.
    ///
    /// # Errors
    ///
    /// When its name does not resolve.
    pub(crate) async fn outer_address(&self, advertised: IpAddr) -> io::Result<Option<IpAddr>> {
        if self.is_local {
            return Ok(None);
        }
        let resolved = warren_lookup::host_and_port(&self.dialer.to_string()).await?;
        let addresses = Vec::from_iter(resolved.iter().map(SocketAddr::ip));
        if addresses.iter().any(|address| *address == advertised || address.is_loopback()) {
            return Ok(None);
        }
        // IPv4 comes first: a node behind NAT often has no other.
        Ok(addresses.into_iter().min())
    }
}

impl Managers {
    /// Connects to the managers of the cluster that the node of `data_dir` has joined. A node that has not joined one
    /// uses the local manager's socket and, once it has enrolled there, that manager's peers too.
    pub(crate) fn new(data_dir: PathBuf, node_id: String, socket: PathBuf) -> Self {
        let (certificate, authorities, local, leader, vantage) = Default::default();
        let round = Arc::new(Mutex::new(Round { left: vec![SOCKET.to_owned()], ..Round::default() }));
        Self { data_dir, node_id, socket, certificate, authorities, local, leader, round, vantage }
    }

    /// Returns the way to one manager: the leader if it is known.
    ///
    /// # Errors
    ///
    /// When the node's certificate is not valid, or its files cannot be used.
    pub(crate) fn any(&self) -> Result<Route, Error> {
        let Some((credentials, addresses)) = self.addresses()? else { return self.local_route() };
        let leader = self.leader().take();
        let address = self.round().next(addresses, leader);
        self.route(&address, &credentials)
    }

    /// Returns the ways to all managers: the socket first, the others in random order. Has no effect on [`Self::any`],
    /// and the same errors.
    pub(crate) fn all(&self) -> Result<Vec<Dialer>, Error> {
        let Some((credentials, mut addresses)) = self.addresses()? else { return Ok(vec![self.local_route()?.dialer]) };
        addresses.shuffle(&mut rand::rng());
        addresses.sort_by_key(|address| address != SOCKET);
        addresses.iter().map(|address| Ok(self.route(address, &credentials)?.dialer)).collect()
    }

    /// Returns the node's certificate and the managers' addresses; `None` if it can only use the socket.
    fn addresses(&self) -> Result<Option<(Credentials, Vec<String>)>, Error> {
        let Some((admission, credentials)) = self.load()? else { return Ok(None) };
        let id = credentials.identity().id;
        if id != self.node_id {
            return Err(Error::Renamed(id));
        }
        let addresses = match (admission, credentials.check_valid()) {
            (Admission::Joined, Ok(())) => read_managers(&self.data_dir)?,
            (Admission::Joined, Err(why)) => return Err(Error::Expired(why)),
            (Admission::Enrolled, Ok(())) => {
                read_managers(&self.data_dir).into_iter().flatten().chain([SOCKET.to_owned()]).collect()
            }
            (Admission::Enrolled, Err(_)) => return Ok(None),
        };
        Ok(Some((credentials, addresses)))
    }

    fn route(&self, address: &str, credentials: &Credentials) -> Result<Route, Error> {
        if address == SOCKET {
            self.local_route()
        } else {
            Ok(Route { dialer: Dialer::new(address, credentials)?, is_local: false })
        }
    }

    fn local_route(&self) -> Result<Route, Error> {
        Ok(Route { dialer: Dialer::socket(&self.socket)?, is_local: true })
    }

    /// Returns the node's certificate. `warren cluster join` may have written one since the last call.
    fn load(&self) -> Result<Option<(Admission, Credentials)>, Error> {
        let known = self.certificate.borrow().as_ref().map(|(admission, _)| *admission);
        if known != Some(Admission::Joined)
            && let Some(loaded) = load(&self.data_dir)?.filter(|(admission, _)| Some(*admission) != known)
        {
            self.certificate.send_replace(Some(loaded));
        } else if self.credentials().is_some_and(|credentials| credentials.check_valid().is_err())
            && let Some(renewed) = load(&self.data_dir)?.filter(|(_, credentials)| credentials.check_valid().is_ok())
        {
            self.certificate.send_replace(Some(renewed));
        }
        Ok(self.certificate.borrow().clone())
    }

    /// Returns the trust bundle in PEM, also before the first connection; empty if the node has no certificate.
    pub(crate) fn trust_bundle(&self) -> String {
        let loaded = || Some(self.load().ok()??.1);
        self.credentials().or_else(loaded).map(|own| own.authorities()).unwrap_or_default()
    }

    fn credentials(&self) -> Option<Credentials> {
        self.certificate.borrow().as_ref().map(|(_, credentials)| credentials.clone())
    }

    async fn connect(&self) -> Result<ClusterClient<Channel>, String> {
        let channel = self.any().map_err(|error| error.to_string())?.dialer.connect().await;
        channel.map(ClusterClient::new).map_err(|error| warren_pki::reason(&error))
    }

    /// Records that a manager has accepted the node's session.
    pub(crate) fn registered(&self) {
        note_registered(&self.data_dir, &self.node_id);
    }

    fn round(&self) -> MutexGuard<'_, Round> {
        self.round.lock()
    }

    fn leader(&self) -> MutexGuard<'_, Leader> {
        self.leader.lock()
    }

    /// Gets a certificate from the manager behind the socket. It replaces an earlier one, which may have expired, or be
    /// of a cluster that this machine has left.
    pub(crate) async fn enroll(&self, local: ClusterClient<Channel>) -> Result<(), String> {
        let request = Request::new().map_err(|error| error.to_string())?;
        let (certificate, authorities) = self.sign(local, request.pem().to_owned()).await?;
        let directory = Admission::Enrolled.directory(&self.data_dir);
        let create = || Credentials::create(&directory, &request.key_pem(), &certificate, &authorities);
        let credentials = tokio::task::block_in_place(create).map_err(|error| error.to_string())?;
        self.certificate.send_replace(Some((Admission::Enrolled, credentials)));
        Ok(())
    }

    /// Has a certificate request signed. Returns the certificate and the trust bundle.
    async fn sign(
        &self,
        mut cluster: ClusterClient<Channel>,
        certificate_request: String,
    ) -> Result<(String, String), String> {
        let request = v1::RequestCertificateRequest { certificate_request, node_id: self.node_id.clone() };
        let signed = cluster.request_certificate(request).await;
        let signed = signed.map_err(|status| status.message().to_owned())?.into_inner();
        Ok((signed.certificate, signed.authorities))
    }

    /// Requests the cluster's trust bundle with this digest. With `confirm`, also reports to the cluster when the node
    /// uses it.
    pub(crate) fn follow_trust_bundle(&self, digest: String, confirm: bool) {
        self.authorities.send_replace(Some(digest.clone()));
        if confirm {
            tokio::spawn(self.clone().confirm(digest));
        }
    }

    /// Confirms to the cluster that the node uses the trust bundle with this digest. Stops when the cluster wants
    /// another one.
    async fn confirm(self, digest: String) {
        let mut backoff = CONFIRM_BACKOFF;
        while self.authorities.borrow().as_ref() == Some(&digest) {
            if self.credentials().is_some_and(|credentials| credentials.digest() == digest) {
                let reported = async {
                    let request =
                        v1::ConfirmAuthoritiesRequest { digest: digest.clone(), node_id: self.node_id.clone() };
                    self.connect()
                        .await?
                        .confirm_authorities(request)
                        .await
                        .map_err(|status| status.message().to_owned())
                };
                let Err(why) = reported.await else { return };
                tracing::debug!(why, "the cluster has not yet been told which CA certificates this node trusts");
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    /// Keeps the node's certificate renewed, once it has one.
    pub(crate) async fn renew(self) {
        let ask = |request: String| -> Asked {
            let managers = self.clone();
            Box::pin(async move { managers.sign(managers.connect().await?, request).await })
        };
        let mut certificates = self.certificate.subscribe();
        loop {
            let certificate = certificates.borrow_and_update().clone();
            let renewing = async {
                let Some((admission, credentials)) = certificate else { return std::future::pending().await };
                let directory = admission.directory(&self.data_dir);
                warren_pki::keep_valid(credentials, &directory, self.authorities.subscribe(), &ask).await;
            };
            tokio::select! {
                () = renewing => {}
                _ = certificates.changed() => {}
            }
        }
    }

    /// Notes which manager has answered on a route, and whether that comes from outside its private network. Returns
    /// whether another one leads and should be tried.
    pub(crate) fn learn(&self, route: &Route, info: &v1::GetClusterInfoResponse, is_outside: bool) -> bool {
        if is_outside {
            self.vantage
                .send_replace(Vantage::Outside { manager_id: info.manager_id, address: route.dialer.to_string() });
            // The leader's address is likely to be private too.
            return false;
        }
        self.vantage.send_replace(Vantage::Inside);
        if route.is_local {
            self.local.store(info.manager_id, Ordering::Relaxed);
        }
        let leader = info.managers.iter().find(|manager| manager.leader);
        let leader =
            leader.map(|leader| if self.is_local(leader) { SOCKET.to_owned() } else { leader.address.clone() });
        let is_another = leader.is_some() && info.leader_id != info.manager_id && self.credentials().is_some();
        is_another && self.leader().hint(leader)
    }

    /// Whether the manager at which the node has enrolled is in another cluster by now. If so, it is tried next.
    pub(crate) async fn has_local_left(&self, route: &Route, cluster_id: &str) -> bool {
        let local_cluster = async {
            let mut local = ClusterClient::new(Dialer::socket(&self.socket).ok()?.connect().await.ok()?);
            Some(local.get_cluster_info(v1::GetClusterInfoRequest {}).await.ok()?.into_inner().cluster_id)
        };
        let has_left = !route.is_local
            && self.is_enrolled()
            && local_cluster.await.is_some_and(|id| !id.is_empty() && id != cluster_id);
        if has_left {
            self.leader().address = Some(SOCKET.to_owned());
        }
        has_left
    }

    fn is_enrolled(&self) -> bool {
        matches!(*self.certificate.borrow(), Some((Admission::Enrolled, _)))
    }

    /// Whether this manager is reached by its socket.
    fn is_local(&self, manager: &v1::Manager) -> bool {
        self.is_enrolled() && manager.id == self.local.load(Ordering::Relaxed)
    }

    /// Stores the managers' addresses.
    pub(crate) fn keep(&self, managers: &[v1::Manager]) {
        if self.credentials().is_none() || managers.is_empty() {
            return;
        }
        let remote = managers.iter().filter(|manager| !self.is_local(manager));
        let mut addresses: Vec<String> = match &*self.vantage.borrow() {
            Vantage::Unknown => return,
            Vantage::Inside => remote.map(|manager| manager.address.clone()).collect(),
            Vantage::Outside { manager_id, address } => {
                let others = remote.filter(|manager| manager.id != *manager_id);
                others.map(|manager| manager.address.clone()).chain([address.clone()]).collect()
            }
        };
        addresses.sort();
        if read_managers(&self.data_dir).unwrap_or_default() != addresses
            && let Err(error) = tokio::task::block_in_place(|| write_managers(&self.data_dir, &addresses))
        {
            tracing::warn!(%error, "cannot save the addresses of the managers");
        }
    }
}

/// The leader's address, as other managers report it. A session with the leader avoids a detour through another
/// manager.
#[derive(Debug, Default)]
struct Leader {
    address: Option<String>,
    /// Hints are ignored until then, because the last one has just been tried.
    avoid_until: Option<Instant>,
}

/// How long hints are ignored after an attempt to connect to the leader. Any manager is used meanwhile.
const AVOID: Duration = Duration::from_secs(60);

impl Leader {
    /// Records the leader's address, if it should be tried. Returns whether it should.
    fn hint(&mut self, address: Option<String>) -> bool {
        let avoided = self.avoid_until.is_some_and(|until| Instant::now() < until);
        if !avoided {
            self.address = address;
        }
        !avoided
    }

    /// Takes the leader's address for one attempt. Hints within the next [`AVOID`] are ignored, since they mean that
    /// the attempt has failed.
    fn take(&mut self) -> Option<String> {
        let address = self.address.take()?;
        self.avoid_until = Some(Instant::now() + AVOID);
        Some(address)
    }
}

/// The order in which managers are tried: random on each node, and each of them once before any is tried again.
#[derive(Debug, Default)]
struct Round {
    left: Vec<String>,
    last: String,
}

impl Round {
    /// Returns the next manager to try: `wanted` if there is one, or else the next in order.
    fn next(&mut self, managers: Vec<String>, wanted: Option<String>) -> String {
        if let Some(wanted) = wanted {
            self.left.retain(|address| *address != wanted);
            self.last.clone_from(&wanted);
            return wanted;
        }
        self.left.retain(|address| managers.contains(address));
        if self.left.is_empty() {
            self.left = managers;
            self.left.shuffle(&mut rand::rng());
            if self.left.last() == Some(&self.last) {
                self.left.rotate_right(1);
            }
        }
        self.last = self.left.pop().unwrap_or_default();
        self.last.clone()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn unresponsive_managers_are_retried_after_the_others() {
        let managers = || ["a", "b", "c"].map(str::to_owned).to_vec();
        let mut round = Round::default();
        let mut before = String::new();
        for _ in 0..200 {
            let asked: BTreeSet<String> = (0..3)
                .map(|_| {
                    let next = round.next(managers(), None);
                    assert_ne!(next, before);
                    before.clone_from(&next);
                    next
                })
                .collect();
            assert_eq!(asked.len(), 3);
        }
        // A hinted leader counts as tried, both within a round and before one. Managers that were removed are not
        // tried.
        for _ in 0..50 {
            let leader = round.next(managers(), Some("b".to_owned()));
            assert_eq!(leader, "b");
            assert_ne!(round.next(managers(), None), "b");
            while !round.left.is_empty() {
                let _ = round.next(managers(), None);
            }
        }
        assert_eq!(round.next(vec!["d".to_owned()], None), "d");
        assert_eq!(round.next(vec!["d".to_owned()], None), "d");
        assert_eq!(Round::default().next(Vec::new(), None), "");
    }
}
