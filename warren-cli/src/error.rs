//! Errors of the commands, with their messages and exit codes.

#[cfg(feature = "node")]
mod node;

use std::time::Duration;

use tonic::{Code, Status};
use warren_proto::v1;

#[cfg(feature = "node")]
pub(crate) use node::NodeError;

/// Why a command failed.
///
/// | exit code | meaning |
/// |---|---|
/// | 0 | done |
/// | 1 | failed |
/// | 2 | usage error, or invalid field |
/// | 3 | no such object |
/// | 4 | the manager or containerd does not answer |
/// | 5 | object already exists, or was changed concurrently |
/// | 6 | not permitted |
/// | 7 | the address is in use |
/// | 8 | the data directory cannot be used |
///
/// `warren service wait` exits with the exit code of the service's containers if it waits for their end.
/// `warren container exec` exits with the exit code of the command, with 127 if the program does not exist, and with
/// 126 if it cannot be started for another reason.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(
        "no manager answers on {address}: start one on this machine (`warren up`, or `warren-manager` in a cluster), or log in \
         to a cluster (`warren login`)"
    )]
    NoManager { address: String },
    #[error("permission denied on the manager's socket {address}: run as root, or log in (`warren login`)")]
    NotPermitted { address: String },
    #[error("the manager at {address} does not answer: {why}")]
    Unreachable { address: String, why: String },
    #[error("the manager at {address} is not trusted: {why}; if it is the right cluster, log in again")]
    CertificateNotTrusted { address: String, why: String },
    #[error("no manager of the cluster is known: set --manager HOST:PORT")]
    NoManagerKnown,
    #[error("not logged in: run `warren login` with a token from `warren operator create`")]
    NotLoggedIn,
    #[error("the certificate has expired: remove the operator, create it again, and log in with the new token")]
    LoginExpired,
    #[error("the session has expired: run `warren login --sso`")]
    SessionExpired,
    #[error("already logged in to cluster {cluster} (certificate in {}): use --replace to log in again", directory.display())]
    LoggedIn { cluster: String, directory: std::path::PathBuf },
    #[error("there is no home directory to store the login in: set --identity")]
    NoHomeDirectory,
    #[error("{0:?} is not an address of a manager: use HOST:PORT or unix:///path")]
    BadAddress(String),
    #[error("{}", .0.message())]
    Refused(#[from] Box<Status>),
    #[error(
        "the connection to the manager was lost before it answered; if this was a change, it may have been made: {why}"
    )]
    Broken { why: String },
    #[error("cannot connect to the manager at {manager}: {why}")]
    NotJoined { manager: String, why: String },
    #[error(transparent)]
    Pki(#[from] warren_pki::Error),
    #[error("{0}")]
    Usage(String),
    #[error("{0}")]
    Builder(String),
    #[error("{0}")]
    NoLocalImage(String),
    #[error(transparent)]
    Image(#[from] warren_image::Error),
    #[error("no ingress has a rule for {0}: requests get status 404, or a TLS error if the host has no certificate")]
    NoRule(String),
    #[error("no ingress forwards this TCP port")]
    NoTcpIngress,
    #[error("service {service} is not ready after {} s ({counts}): {why}", after.as_secs())]
    NotReady { service: String, counts: String, after: Duration, why: String },
    #[error("job {job} has not completed after {} s: {why}", after.as_secs())]
    NotCompleted { job: String, after: Duration, why: String },
    #[error("service {service} exited with code {code}")]
    ServiceExited { service: String, code: i32 },
    #[error("service {service}: {why}")]
    ServiceFailed { service: String, why: String },
    #[error("service {service} has not ended after {} s: {why}", timeout.as_secs())]
    NotEnded { service: String, timeout: Duration, why: String },
    #[error("containers of {service} are still there after {} s: {left}", timeout.as_secs())]
    NotGone { service: String, timeout: Duration, left: String },
    #[error("{0}")]
    Worse(String),
    #[error("visitors cannot reach {0}")]
    NotListening(String),
    #[error("https://{host} is not served: {why}")]
    NoHttps { host: String, why: String },
    #[error("{}", joined(.0))]
    Several(Vec<Error>),
    #[error("node {node} still has {containers} container{} after {} s", if *containers == 1 { "" } else { "s" }, timeout.as_secs())]
    NotEmpty { node: String, containers: u32, timeout: Duration },
    #[error("there is no manager {0:?}")]
    NoSuchManager(String),
    #[error("{0:?} has several managers: give the number of one (`warren cluster info`)")]
    SeveralManagers(String),
    #[error("cannot listen on 127.0.0.1:{port}: {source}; choose another --port")]
    Listen { port: u16, source: std::io::Error },
    #[error("autolock is off: enable it with `warren cluster autolock on`")]
    NotLocked,
    #[error(
        "the cluster has schema {schema}, from before 0.3.0: upgrade all its managers, or use the `warren` of their version"
    )]
    OldCluster { schema: u32 },
    #[error("the leader's version does not have this command: upgrade all managers")]
    OldLeader,
    #[error("the cluster is degraded")]
    Unhealthy,
    #[error("the command cannot be started: {}", failed.message)]
    NotStarted { failed: v1::ExecFailed },
    #[error("cannot send the signal to {container}: {why}")]
    NotSignalled { container: String, why: String },
    #[error("{container} has not ended after {} s: it is {state}", timeout.as_secs())]
    Running { container: String, state: String, timeout: Duration },
    #[error("{container} has no exit code: {why}")]
    NoExitCode { container: String, why: String },
    #[error("{0}")]
    Copy(String),
    #[error("{0}")]
    Backup(String),
    #[error("{0}")]
    Git(String),
    #[error("{0}")]
    Follow(String),
    #[error("ssh cannot connect to {destination}")]
    NoSsh { destination: String },
    #[error("{destination}: {why}")]
    Machine { destination: String, why: String },
    #[error(
        "{destination} belongs to cluster {cluster}, and was not changed: to use that cluster, run `warren operator create \
         NAME` on one of its managers; to take the machine out of it, uninstall Warren there with its data"
    )]
    OtherCluster { destination: String, cluster: String },
    #[error("the manager ended the connection without a result")]
    NoAnswer,
    #[error("the reader of the output has closed it")]
    OutputClosed,
    #[error("the command ended with exit code {0}")]
    Exited(u8),
    #[cfg(feature = "node")]
    #[error(transparent)]
    Node(NodeError),
    #[error("{0}")]
    Io(#[from] std::io::Error),
    #[error("{}: {source}", path.display())]
    File { path: std::path::PathBuf, source: std::io::Error },
    #[error("an answer cannot be written as JSON: {0}")]
    Json(#[from] serde_json::Error),
    #[error("an answer cannot be written as YAML: {0}")]
    Yaml(#[from] serde_saphyr::SerializeError),
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        // A status that a manager sent has no source; one that was created here for a broken connection has one.
        match std::error::Error::source(&status) {
            Some(cause) => Self::Broken { why: warren_pki::reason(cause) },
            None if status.code() == Code::Unimplemented => Self::OldLeader,
            None => Self::Refused(Box::new(status)),
        }
    }
}

fn joined(errors: &[Error]) -> String {
    errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}

impl Error {
    /// Combines the errors of several operations into one.
    pub(crate) fn all(outcomes: impl IntoIterator<Item = Result<(), Self>>) -> Result<(), Self> {
        let mut errors: Vec<_> = outcomes.into_iter().filter_map(Result::err).collect();
        match errors.len() {
            0 => Ok(()),
            1 => Err(errors.remove(0)),
            _ => Err(Self::Several(errors)),
        }
    }

    /// Returns whether a retry may succeed, with this manager or another one.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            Self::Refused(status) => {
                matches!(status.code(), Code::Unavailable | Code::OutOfRange | Code::DeadlineExceeded)
            }
            Self::Broken { .. } | Self::Unreachable { .. } | Self::NoManager { .. } => true,
            _ => false,
        }
    }

    pub(crate) fn exit_code(&self) -> u8 {
        match self {
            Self::NoManager { .. }
            | Self::Broken { .. }
            | Self::NotJoined { .. }
            | Self::Unreachable { .. }
            | Self::NoSsh { .. }
            | Self::NoManagerKnown => 4,
            Self::NotPermitted { .. }
            | Self::NotLoggedIn
            | Self::LoginExpired
            | Self::SessionExpired
            | Self::CertificateNotTrusted { .. } => 6,
            Self::LoggedIn { .. } | Self::OtherCluster { .. } => 5,
            Self::Listen { source, .. } => match source.kind() {
                std::io::ErrorKind::AddrInUse => 7,
                std::io::ErrorKind::PermissionDenied => 6,
                _ => 1,
            },
            // As after SIGPIPE.
            Self::OutputClosed => 141,
            Self::NoHomeDirectory => 2,
            Self::BadAddress(_) | Self::Usage(_) | Self::Pki(_) | Self::OldCluster { .. } | Self::OldLeader => 2,
            Self::Refused(status) => match status.code() {
                Code::InvalidArgument => 2,
                Code::NotFound => 3,
                Code::Unavailable => 4,
                Code::AlreadyExists | Code::Aborted => 5,
                Code::PermissionDenied => 6,
                _ => 1,
            },
            Self::NotLocked | Self::Unhealthy => 1,
            Self::NoSuchManager(_) | Self::NoRule(_) | Self::NoTcpIngress | Self::NoLocalImage(_) => 3,
            Self::SeveralManagers(_) => 2,
            Self::NotEmpty { .. }
            | Self::NotReady { .. }
            | Self::NotCompleted { .. }
            | Self::NotGone { .. }
            | Self::NoHttps { .. }
            | Self::NotListening(_)
            | Self::Worse(_)
            | Self::NotEnded { .. }
            | Self::ServiceFailed { .. }
            | Self::NotSignalled { .. }
            | Self::Running { .. }
            | Self::NoExitCode { .. }
            | Self::Copy(_)
            | Self::Backup(_)
            | Self::Git(_)
            | Self::Follow(_)
            | Self::Machine { .. }
            | Self::Builder(_)
            | Self::Image(_)
            | Self::Io(_)
            | Self::File { .. }
            | Self::Json(_)
            | Self::Yaml(_) => 1,
            Self::NotStarted { failed } => {
                if failed.not_found {
                    127
                } else {
                    126
                }
            }
            Self::NoAnswer => 4,
            Self::ServiceExited { code, .. } => u8::try_from(*code).ok().filter(|code| *code != 0).unwrap_or(1),
            // The common exit code, or 1 if they differ.
            Self::Several(errors) => match errors.first().map(Self::exit_code) {
                Some(code) if errors.iter().all(|error| error.exit_code() == code) => code,
                _ => 1,
            },
            Self::Exited(code) => *code,
            #[cfg(feature = "node")]
            Self::Node(error) => error.exit_code(),
        }
    }
}
