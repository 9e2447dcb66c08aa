//! A manager that can be stopped, and started again with other options.

use std::{fs, path::PathBuf, thread, time::Duration};

use tempfile::TempDir;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use warren_manager::{BlobOptions, Options, data::formation, state::SCHEMA};
use warren_pki::{Credentials, Dialer, Request};
use warren_proto::v1::{self, cluster_client::ClusterClient, operators_client::OperatorsClient};

use super::{digest, until};
use crate::ports::free_port;

const HOUR: Duration = Duration::from_secs(3600);
/// Does nothing in the background, so that tests see what calls do by themselves.
pub(crate) const PASSIVE: BlobOptions = BlobOptions { reserve: 0, lease: HOUR, interval: HOUR };
pub(super) const ACTIVE: BlobOptions = BlobOptions { interval: Duration::from_millis(50), ..PASSIVE };
/// Deletes at once what the state does not need.
pub(super) const COLLECTING: BlobOptions = BlobOptions { lease: Duration::ZERO, ..ACTIVE };
pub(super) const FULL: BlobOptions = BlobOptions { reserve: u64::MAX, ..PASSIVE };

pub(crate) struct Host {
    options: Options,
    running: Option<(CancellationToken, thread::JoinHandle<()>)>,
    _directory: TempDir,
}

impl Host {
    fn new() -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let options = Options {
            hostname: "machine".to_owned(),
            data_dir: directory.path().join("data"),
            listen_addr: ([127, 0, 0, 1], free_port()).into(),
            advertise_addr: None,
            bootstrap: true,
            socket: directory.path().join("w.sock"),
            metrics_addr: ([127, 0, 0, 1], free_port()).into(),
            unlock_key: None,
            snapshot_after: 3,
            snapshot_after_bytes: 64 << 20,
            profile: warren_raft::Profile::Lan,
            newest_schema: SCHEMA,
            liveness: Default::default(),
            policy: Default::default(),
            acme: Default::default(),
            blobs: PASSIVE,
            overlay: Default::default(),
            networks: Default::default(),
            registries: Default::default(),
            telemetry: Default::default(),
        };
        Self { options, running: None, _directory: directory }
    }

    /// Creates a cluster.
    pub(crate) async fn found() -> Self {
        Self::with(|_| {}).await
    }

    pub(crate) async fn with(configure: impl FnOnce(&mut Options)) -> Self {
        let mut host = Self::new();
        configure(&mut host.options);
        host.restart(PASSIVE).await;
        host
    }

    /// Adds a voter to its cluster.
    pub(crate) async fn add_manager(&self, blobs: BlobOptions) -> Self {
        let (mut host, (joined, key)) = (Self::new(), self.admit(v1::Role::Manager).await);
        formation::set_up_joined(&host.options.data_dir, &joined, &key.key_pem()).expect("set up");
        host.restart(blobs).await;
        let votes = |manager: &v1::Manager| manager.voter && manager.id.to_string() == joined.id;
        until("it votes", async || {
            let info = host.cluster().get_cluster_info(v1::GetClusterInfoRequest {}).await;
            info.is_ok_and(|info| info.get_ref().managers.iter().any(votes))
        })
        .await;
        host.settle().await;
        host
    }

    /// Admits a node, and returns its id and its connection.
    pub(crate) async fn add_node(&self) -> (String, Channel) {
        let (joined, key) = self.admit(v1::Role::Worker).await;
        (joined.id.clone(), self.dial(&joined, &key))
    }

    /// Creates an operator, and returns its connection.
    pub(crate) async fn add_operator(&self, request: v1::CreateOperatorRequest) -> Channel {
        let created = OperatorsClient::new(self.root()).create_operator(request).await.expect("created");
        let (joined, key) = self.redeem(&created.get_ref().token).await;
        self.dial(&joined, &key)
    }

    fn dial(&self, joined: &v1::JoinClusterResponse, key: &Request) -> Channel {
        let credentials = Credentials::new(&key.key_pem(), &joined.certificate, &joined.authorities).expect("valid");
        Dialer::new(&self.options.listen_addr.to_string(), &credentials).expect("an address").lazy()
    }

    async fn admit(&self, role: v1::Role) -> (v1::JoinClusterResponse, Request) {
        let wanted = v1::GenerateJoinTokenRequest { role: role.into(), lifetime: None };
        let token = self.cluster().generate_join_token(wanted).await.expect("generated").into_inner().token;
        self.redeem(&token).await
    }

    async fn redeem(&self, token: &str) -> (v1::JoinClusterResponse, Request) {
        let key = Request::new().expect("a key");
        let request = v1::JoinClusterRequest {
            secret: token.parse::<warren_pki::Token>().expect("a token").secret(),
            certificate_request: key.pem().to_owned(),
            schema: SCHEMA,
            ..Default::default()
        };
        (self.cluster().join_cluster(request).await.expect("admitted").into_inner(), key)
    }

    /// Starts it on a runtime of its own, with which all its tasks and connections end.
    pub(super) async fn restart(&mut self, blobs: BlobOptions) {
        self.stop().await;
        let (options, shutdown) = (Options { blobs, ..self.options.clone() }, CancellationToken::new());
        let (started, serving) = tokio::sync::oneshot::channel();
        let token = shutdown.clone();
        let thread = thread::spawn(move || {
            let run = warren_manager::run(options, token, || started.send(()).expect("the test waits"));
            tokio::runtime::Runtime::new().expect("a runtime").block_on(run).expect("the manager starts");
        });
        self.running = Some((shutdown, thread));
        serving.await.expect("the manager serves");
    }

    /// Restarts it with other options, and waits until it answers.
    pub(crate) async fn reconfigure(&mut self, configure: impl FnOnce(&mut Options)) {
        configure(&mut self.options);
        self.restart(PASSIVE).await;
        self.settle().await;
    }

    pub(crate) async fn stop(&mut self) {
        if let Some((shutdown, thread)) = self.running.take() {
            shutdown.cancel();
            until("it stops", async || thread.is_finished()).await;
        }
    }

    /// Waits until all managers answer a leader.
    pub(crate) async fn settle(&self) {
        until("the managers are healthy", async || self.check("managers").await.ok).await;
    }

    /// Returns a check of the cluster's health; an empty one without a leader.
    pub(super) async fn check(&self, name: &str) -> v1::ClusterCheck {
        let health = self.cluster().get_cluster_health(v1::GetClusterHealthRequest {}).await;
        health.into_iter().flat_map(|it| it.into_inner().checks).find(|it| it.name == name).unwrap_or_default()
    }

    pub(crate) fn root(&self) -> Channel {
        Dialer::socket(&self.options.socket).expect("a path").lazy()
    }

    pub(super) fn cluster(&self) -> ClusterClient<Channel> {
        ClusterClient::new(self.root())
    }

    pub(super) fn file(&self, blob: &[u8]) -> PathBuf {
        self.options.data_dir.join("blobs").join(digest(blob).replace(':', "/"))
    }

    pub(super) fn partial_file(&self, blob: &[u8]) -> PathBuf {
        self.options.data_dir.join("blobs").join(digest(blob).replace("sha256:", "partial/"))
    }

    /// Whether its disk has an intact copy.
    pub(super) fn has(&self, blob: &[u8]) -> bool {
        fs::read(self.file(blob)).is_ok_and(|stored| stored == blob)
    }

    /// Replaces its copy with as many zeros.
    pub(super) fn damage(&self, blob: &[u8]) {
        warren_durable::replace(&self.file(blob), &vec![0; blob.len()]).expect("written");
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if let Some((shutdown, _)) = &self.running {
            shutdown.cancel();
        }
    }
}
