//! Connections to managers.

mod connection;
pub(crate) mod login;

use std::{
    env,
    net::SocketAddr,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use clap::Args;
use tonic::transport::Channel;
use warren_pki::{Credentials, Dialer, Identity};
use warren_proto::v1::{
    self, backups_client::BackupsClient, blobs_client::BlobsClient, certificates_client::CertificatesClient,
    cluster_client::ClusterClient, containers_client::ContainersClient, deployments_client::DeploymentsClient,
    events_client::EventsClient, exec_client::ExecClient, images_client::ImagesClient,
    incidents_client::IncidentsClient, ingresses_client::IngressesClient, jobs_client::JobsClient,
    lock_client::LockClient, logs_client::LogsClient, nodes_client::NodesClient, notifiers_client::NotifiersClient,
    operators_client::OperatorsClient, problems_client::ProblemsClient, secrets_client::SecretsClient,
    services_client::ServicesClient, sign_in_client::SignInClient, stacks_client::StacksClient,
    stats_client::StatsClient, volume_transfers_client::VolumeTransfersClient, volumes_client::VolumesClient,
};
use warren_spec::Stack;

use crate::error::Error;
pub(crate) use connection::Connection;
use login::Login;

/// Manager, certificate and stack to use.
#[derive(Args, Clone, Debug)]
pub(crate) struct ClientArguments {
    /// Address of any manager, unix:///PATH or HOST:PORT [default: the managers stored by `warren login`, else
    /// unix:///run/warren/warren.sock]
    #[arg(
        long,
        env = "WARREN_MANAGER",
        global = true,
        value_name = "ADDRESS",
        hide_short_help = true,
        hide_long_help = true
    )]
    manager: Option<String>,
    /// Directory of the certificate from `warren login` [default: ~/.config/warren]
    #[arg(
        long,
        env = "WARREN_IDENTITY",
        global = true,
        value_name = "DIRECTORY",
        hide_short_help = true,
        hide_long_help = true
    )]
    identity: Option<PathBuf>,
    /// Stack to work in [default: default]
    #[arg(long, env = "WARREN_STACK", global = true, value_parser = stack_name, value_name = "NAME", hide_short_help = true, hide_long_help = true)]
    stack: Option<Stack>,
    /// Show values that may be secret in plans and histories
    #[arg(long, global = true, hide_short_help = true, hide_long_help = true)]
    show_values: bool,
    /// Whether lists include all stacks.
    #[arg(skip)]
    all_stacks: bool,
    /// Set once the cluster is known to be recent enough.
    #[arg(skip)]
    is_checked: Arc<AtomicBool>,
}

/// Option of the lists of objects that are in stacks.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct AllStacks {
    /// Include all stacks.
    #[arg(long, short = 'A')]
    pub(crate) all_stacks: bool,
}

/// The schema of the latest release. Managers of earlier ones would ignore fields of requests, like the stack.
const OLDEST_SCHEMA: u32 = 20;

/// Default socket of this machine's manager.
pub(crate) const SOCKET: &str = "unix:///run/warren/warren.sock";

/// Maximum size of a response, in bytes: a page of a list with all specs.
const MAX_MESSAGE: usize = 256 << 20;

/// Fetches all elements of a list. `page` fetches the page with the given token, and returns its elements and the next
/// page's token.
pub(crate) async fn all_pages<T>(
    mut page: impl AsyncFnMut(String) -> Result<(Vec<T>, String), Error>,
) -> Result<Vec<T>, Error> {
    let (mut all, mut page_token) = (Vec::new(), String::new());
    loop {
        let (elements, next_page_token) = page(page_token).await?;
        all.extend(elements);
        if next_page_token.is_empty() {
            return Ok(all);
        }
        page_token = next_page_token;
    }
}

/// Parses the name of a stack. An empty one, as from a script's unset variable, does not mean `default`.
pub(crate) fn stack_name(text: &str) -> Result<Stack, String> {
    if text.is_empty() {
        return Err("the stack's name is empty".to_owned());
    }
    text.parse::<Stack>().map_err(|invalid| invalid.to_string())
}

/// Returns the stack that the field `stack` of a response names.
pub(crate) fn stack_of(field: &str) -> Stack {
    field.parse().unwrap_or_default()
}

/// Returns the qualified name of an object in a response: `prod/db`, or `db` in the stack `default`.
pub(crate) fn qualified(stack: &str, name: &str) -> String {
    stack_of(stack).qualify(name)
}

/// Returns whether the error or one of its causes is `PermissionDenied`.
fn is_refused_to_user(error: &(dyn std::error::Error + 'static)) -> bool {
    let io = error.downcast_ref::<std::io::Error>();
    io.is_some_and(|io| io.kind() == std::io::ErrorKind::PermissionDenied)
        || error.source().is_some_and(is_refused_to_user)
}

pub(crate) async fn socket(address: &str) -> Result<Channel, Error> {
    let path = address.strip_prefix("unix:").filter(|path| path.starts_with('/'));
    let path = path.ok_or_else(|| Error::BadAddress(address.to_owned()))?;
    let path = path.strip_prefix("//").unwrap_or(path);
    let connected = Dialer::socket(path).map_err(|_| Error::BadAddress(address.to_owned()))?.connect().await;
    connected.map_err(|error| {
        let address = address.to_owned();
        if is_refused_to_user(&error) { Error::NotPermitted { address } } else { Error::NoManager { address } }
    })
}

impl ClientArguments {
    /// Reads the options from the words of a possibly incomplete command line, else from the environment.
    pub(crate) fn of_words(words: &[String]) -> Self {
        let value_of = |option: &str, variable: &str| {
            let of = |(at, word): (usize, &String)| match word.strip_prefix(option)?.strip_prefix('=') {
                Some(value) => Some(value.to_owned()),
                None => words.get(at + 1).filter(|_| word == option).cloned(),
            };
            words.iter().enumerate().rev().find_map(of).or_else(|| env::var(variable).ok())
        };
        Self {
            manager: value_of("--manager", "WARREN_MANAGER"),
            identity: value_of("--identity", "WARREN_IDENTITY").map(PathBuf::from),
            stack: value_of("--stack", "WARREN_STACK").and_then(|name| name.parse().ok()),
            show_values: false,
            all_stacks: false,
            is_checked: Arc::default(),
        }
    }

    /// Returns the stack to work in.
    pub(crate) fn stack(&self) -> Stack {
        self.stack.clone().unwrap_or_default()
    }

    /// Returns the stack, if the user has selected one.
    pub(crate) fn given_stack(&self) -> Option<&Stack> {
        self.stack.as_ref()
    }

    /// Returns whether lists include all stacks.
    pub(crate) fn all_stacks(&self) -> bool {
        self.all_stacks
    }

    /// Returns a client that works in another stack.
    pub(crate) fn in_stack(&self, stack: Stack) -> Self {
        Self { stack: Some(stack), all_stacks: false, ..self.clone() }
    }

    /// Returns a client whose lists include all stacks, if that is asked for.
    pub(crate) fn across(&self, AllStacks { all_stacks }: AllStacks) -> Self {
        Self { all_stacks, ..self.clone() }
    }

    /// Returns a client for the whole cluster, whichever stack is selected.
    pub(crate) fn cluster_wide(&self) -> Self {
        Self { stack: None, all_stacks: true, ..self.clone() }
    }

    /// Returns a name or ID as requests take it. `STACK/NAME` overrides the selected stack; nothing stays nothing.
    pub(crate) fn qualify(&self, reference: &str) -> String {
        match self.stack().resolve(reference) {
            (_, "") => reference.to_owned(),
            (stack, name) => stack.qualify(name),
        }
    }

    /// Returns the socket that `--manager` names.
    pub(crate) fn given_socket(&self) -> Option<&str> {
        self.manager.as_deref().filter(|address| address.starts_with("unix:"))
    }

    /// Returns the directory of the certificate from `warren login`.
    ///
    /// # Errors
    ///
    /// When no directory is configured and the user has no home directory.
    pub(crate) fn identity(&self) -> Result<PathBuf, Error> {
        if let Some(directory) = &self.identity {
            return Ok(directory.clone());
        }
        let configuration = env::var_os("XDG_CONFIG_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
        let configuration = configuration.or_else(|| Some(env::home_dir()?.join(".config")));
        Ok(configuration.ok_or(Error::NoHomeDirectory)?.join("warren"))
    }

    /// Returns whether managers are reached through the network, and not through a Unix socket.
    pub(crate) fn is_remote(&self) -> bool {
        self.given_socket().is_none() && matches!(self.identity().and_then(|path| Login::load(&path)), Ok(Some(_)))
    }

    /// Returns the address at which others are to log in. Behind a cloud's NAT, managers know only their private addresses,
    /// so one by which this computer has reached them comes first.
    pub(crate) fn login_address(&self, advertised: &[String]) -> String {
        let reached = match self.manager.as_deref() {
            Some(address) if address.starts_with("unix:") => Vec::new(),
            Some(address) => vec![address.to_owned()],
            None => match self.identity().and_then(|directory| Login::load(&directory)) {
                Ok(Some(login)) => login.managers,
                _ => Vec::new(),
            },
        };
        // A tunnel leads nobody else there.
        let is_tunnel = |address: &str| {
            address.starts_with("localhost:") || address.parse().is_ok_and(|at: SocketAddr| at.ip().is_loopback())
        };
        let other = reached.into_iter().find(|address| !advertised.contains(address) && !is_tunnel(address));
        other.or_else(|| advertised.first().cloned()).unwrap_or_else(|| "HOST:7443".to_owned())
    }

    /// Returns the operator that a connection would be made as; `None` for a Unix socket.
    pub(crate) fn operator(&self) -> Option<Identity> {
        let directory = self.identity().ok().filter(|_| self.given_socket().is_none())?;
        Some(Credentials::load(&directory).ok()??.identity())
    }

    pub(crate) async fn channel(&self) -> Result<Channel, Error> {
        match self.manager.as_deref() {
            Some(address) if address.starts_with("unix:") => socket(address).await,
            Some(address) => {
                warren_pki::check_address(address).map_err(|_| Error::BadAddress(address.to_owned()))?;
                Login::load(&self.identity()?)?.ok_or(Error::NotLoggedIn)?.connect(Some(address)).await
            }
            None => match self.identity().ok().map(|directory| Login::load(&directory)).transpose()?.flatten() {
                Some(login) => login.connect(None).await,
                None => socket(SOCKET).await,
            },
        }
    }

    async fn unchecked_connection(&self) -> Result<Connection, Error> {
        Ok(Connection { channel: self.channel().await?, client: self.clone() })
    }

    /// Connects, unless the cluster is from before the latest release.
    async fn connection(&self) -> Result<Connection, Error> {
        let connection = self.unchecked_connection().await?;
        if !self.is_checked.load(Ordering::Relaxed) {
            self.check_schema(connection.clone()).await?;
        }
        Ok(connection)
    }

    async fn check_schema(&self, connection: Connection) -> Result<(), Error> {
        let info = ClusterClient::new(connection).get_cluster_info(v1::GetClusterInfoRequest {}).await?.into_inner();
        if info.schema >= OLDEST_SCHEMA {
            self.is_checked.store(true, Ordering::Relaxed);
            return Ok(());
        }
        // A manager that is starting or joining may not have applied the log yet.
        if info.leader_id == 0 || info.cluster_id.is_empty() {
            return Ok(());
        }
        Err(Error::OldCluster { schema: info.schema })
    }

    pub(crate) async fn stacks(&self) -> Result<StacksClient<Connection>, Error> {
        Ok(StacksClient::new(self.connection().await?).max_decoding_message_size(MAX_MESSAGE))
    }

    pub(crate) async fn services(&self) -> Result<ServicesClient<Connection>, Error> {
        Ok(ServicesClient::new(self.connection().await?).max_decoding_message_size(MAX_MESSAGE))
    }

    pub(crate) async fn deployments(&self) -> Result<DeploymentsClient<Connection>, Error> {
        Ok(DeploymentsClient::new(self.connection().await?).max_decoding_message_size(MAX_MESSAGE))
    }

    pub(crate) async fn jobs(&self) -> Result<JobsClient<Connection>, Error> {
        Ok(JobsClient::new(self.connection().await?).max_decoding_message_size(MAX_MESSAGE))
    }

    pub(crate) async fn containers(&self) -> Result<ContainersClient<Connection>, Error> {
        Ok(ContainersClient::new(self.connection().await?).max_decoding_message_size(MAX_MESSAGE))
    }

    pub(crate) async fn nodes(&self) -> Result<NodesClient<Connection>, Error> {
        Ok(NodesClient::new(self.connection().await?).max_decoding_message_size(MAX_MESSAGE))
    }

    pub(crate) async fn blobs(&self) -> Result<BlobsClient<Channel>, Error> {
        Ok(BlobsClient::new(self.channel().await?))
    }

    pub(crate) async fn images(&self) -> Result<ImagesClient<Connection>, Error> {
        Ok(ImagesClient::new(self.connection().await?).max_decoding_message_size(MAX_MESSAGE))
    }

    pub(crate) async fn operators(&self) -> Result<OperatorsClient<Connection>, Error> {
        Ok(OperatorsClient::new(self.connection().await?).max_decoding_message_size(MAX_MESSAGE))
    }

    pub(crate) async fn backups(&self) -> Result<BackupsClient<Connection>, Error> {
        Ok(BackupsClient::new(self.connection().await?).max_decoding_message_size(MAX_MESSAGE))
    }

    pub(crate) async fn sign_in(&self) -> Result<SignInClient<Connection>, Error> {
        Ok(SignInClient::new(self.connection().await?).max_decoding_message_size(MAX_MESSAGE))
    }

    pub(crate) async fn notifiers(&self) -> Result<NotifiersClient<Connection>, Error> {
        Ok(NotifiersClient::new(self.connection().await?))
    }

    pub(crate) async fn incidents(&self) -> Result<IncidentsClient<Connection>, Error> {
        Ok(IncidentsClient::new(self.connection().await?).max_decoding_message_size(MAX_MESSAGE))
    }

    pub(crate) async fn problems(&self) -> Result<ProblemsClient<Connection>, Error> {
        Ok(ProblemsClient::new(self.connection().await?).max_decoding_message_size(MAX_MESSAGE))
    }

    pub(crate) async fn secrets(&self) -> Result<SecretsClient<Connection>, Error> {
        Ok(SecretsClient::new(self.connection().await?).max_decoding_message_size(MAX_MESSAGE))
    }

    pub(crate) async fn logs(&self) -> Result<LogsClient<Connection>, Error> {
        Ok(LogsClient::new(self.connection().await?))
    }

    pub(crate) async fn exec(&self) -> Result<ExecClient<Connection>, Error> {
        Ok(ExecClient::new(self.connection().await?))
    }

    pub(crate) async fn stats(&self) -> Result<StatsClient<Connection>, Error> {
        Ok(StatsClient::new(self.connection().await?).max_decoding_message_size(MAX_MESSAGE))
    }

    pub(crate) async fn volumes(&self) -> Result<VolumesClient<Connection>, Error> {
        Ok(VolumesClient::new(self.connection().await?).max_decoding_message_size(MAX_MESSAGE))
    }

    pub(crate) async fn transfers(&self) -> Result<VolumeTransfersClient<Connection>, Error> {
        Ok(VolumeTransfersClient::new(self.connection().await?))
    }

    pub(crate) async fn ingresses(&self) -> Result<IngressesClient<Connection>, Error> {
        Ok(IngressesClient::new(self.connection().await?).max_decoding_message_size(MAX_MESSAGE))
    }

    pub(crate) async fn certificates(&self) -> Result<CertificatesClient<Connection>, Error> {
        Ok(CertificatesClient::new(self.connection().await?).max_decoding_message_size(MAX_MESSAGE))
    }

    pub(crate) async fn lock(&self) -> Result<LockClient<Channel>, Error> {
        // A locked manager only listens on its socket, and `unlock` is for the manager of this machine.
        Ok(LockClient::new(socket(self.given_socket().unwrap_or(SOCKET)).await?))
    }

    pub(crate) async fn events(&self) -> Result<EventsClient<Connection>, Error> {
        Ok(EventsClient::new(self.connection().await?).max_decoding_message_size(MAX_MESSAGE))
    }

    /// Works with a cluster of any release, which can thus be checked and backed up before its upgrade.
    pub(crate) async fn cluster(&self) -> Result<ClusterClient<Connection>, Error> {
        Ok(ClusterClient::new(self.unchecked_connection().await?))
    }
}
