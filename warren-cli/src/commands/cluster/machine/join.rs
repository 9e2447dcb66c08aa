//! `warren cluster join`: makes this machine a member, or tells a member where its managers are.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use futures::{StreamExt as _, stream::FuturesUnordered};
use tonic::{Code, transport::Channel};
use warren_agent::membership;
use warren_manager::data::formation;
use warren_pki::{Credentials, Dialer, Request, Token};
use warren_proto::{
    details::Details,
    v1::{self, Cause, cluster_client::ClusterClient},
};

use super::{DataDirectories, POLL_INTERVAL, SettleOptions, is_manager_unjoined, wait_for_manager};
use crate::{
    client::ClientArguments,
    error::{Error, NodeError},
    output::say,
};

pub(super) async fn run(
    client: &ClientArguments,
    token: Option<&str>,
    address: &str,
    directories: &DataDirectories,
    settling: &SettleOptions,
) -> Result<(), Error> {
    let token: Option<Token> = token.map(str::parse).transpose()?;
    warren_pki::check_address(address)?;
    if let Some(token) = &token
        && renew_expired(token, address, &directories.agent()).await?
    {
        return if settling.wait { agent_is_in_session(&directories.agent(), settling.timeout).await } else { Ok(()) };
    }
    let member = Recognized::at(address, directories).await?;
    let is_news = member.redirect(address, directories)?;
    match token {
        Some(_) if is_news && member.manager.is_some() && member.node.is_some() => {}
        Some(token) => {
            let request = Request::new()?;
            match ask_admission(&token, &request, address, &member, directories, settling).await? {
                Admission::Granted(mut joined) => {
                    // In a cloud, the managers know only their private addresses.
                    if joined.role() == v1::Role::Worker && !reaches_any(&joined.managers, &token).await {
                        joined.managers = vec![address.to_owned()];
                    }
                    return set_up(client, &joined, &request, directories, settling).await;
                }
                // An agent that has enrolled beside a manager has not used a token yet.
                Admission::HasRole(v1::Role::Worker) if membership::check_free(&directories.agent()).is_ok() => {}
                Admission::HasRole(_) if is_news => {}
                Admission::HasRole(_) => return Err(membership::Error::Joined(address.to_owned()).into()),
            }
        }
        None if member.manager.is_some() || member.node.is_some() => {}
        None => {
            let missing = || Error::Usage("this machine is in no cluster yet, so it needs --token".to_owned());
            return Err(member.refusal.unwrap_or_else(missing));
        }
    }
    if let (Some(hostname), Some(_)) = (&settling.hostname, &member.node) {
        membership::store_hostname(&directories.agent(), hostname)?;
    }
    if !is_news {
        say!("this machine is a member already, and knows the manager at {address}");
    }
    match &member.manager {
        _ if !settling.wait => Ok(()),
        // Without --wait, the command must not need a leader: there may be none until it has run on other machines too.
        Some(info) => wait_for_manager(client, directories, &info.cluster_id, false, settling).await,
        None => agent_is_in_session(&directories.agent(), settling.timeout).await,
    }
}

/// Gets a node a new certificate if its own has expired, and the token is for a worker. Returns whether it has.
async fn renew_expired(token: &Token, address: &str, agent: &Path) -> Result<bool, Error> {
    let Some((request, expired_certificate)) = membership::expired_identity(agent)? else { return Ok(false) };
    let asked = v1::JoinClusterRequest {
        secret: token.secret(),
        certificate_request: request.pem().to_owned(),
        expired_certificate,
        // So that a leader of an earlier version, which ignores the certificate, admits no new node.
        taken: [v1::Role::Manager, v1::Role::Worker, v1::Role::Admin].map(Into::into).into(),
        ..Default::default()
    };
    let joined = match connect(Dialer::newcomer(address, token)?).await?.join_cluster(asked).await {
        Err(refused) if refused.code() == Code::FailedPrecondition => {
            return match Details::of(&refused).cause {
                Cause::TokenForManager | Cause::TokenForOperator => Ok(false),
                Cause::TokenForWorker => Err(Error::Usage(
                    "the leader is too old to renew this node's expired certificate; upgrade all managers".to_owned(),
                )),
                _ => Err(membership::Error::Disowned { why: refused.message().to_owned(), data_dir: agent.to_owned() }
                    .into()),
            };
        }
        joined => joined?.into_inner(),
    };
    membership::set_up_renewed(agent, &joined, &request.key_pem())?;
    say!("this machine stays node {}, with a new certificate", joined.id);
    Ok(true)
}

/// What a manager has answered to the certificates of this machine's manager and node, where it accepts them.
#[derive(Default)]
struct Recognized {
    manager: Option<v1::GetClusterInfoResponse>,
    node: Option<v1::GetClusterInfoResponse>,
    /// Why a certificate was not accepted.
    refusal: Option<Error>,
}

impl Recognized {
    async fn at(address: &str, directories: &DataDirectories) -> Result<Self, Error> {
        let mut member = Self::default();
        // An interrupted `init` or `join` leaves a certificate, but no manager.
        if formation::check_free(&directories.manager()).is_err() {
            member.manager = member.present(formation::credentials(&directories.manager())?, address).await;
        }
        member.node = member.present(membership::credentials(&directories.agent())?, address).await;
        Ok(member)
    }

    async fn present(&mut self, credentials: Option<Credentials>, address: &str) -> Option<v1::GetClusterInfoResponse> {
        let credentials = credentials?;
        let info = async {
            let mut cluster = connect(Dialer::new(address, &credentials)?).await?;
            Ok::<_, Error>(cluster.get_cluster_info(v1::GetClusterInfoRequest {}).await?.into_inner())
        };
        info.await.map_err(|error| self.refusal = Some(error)).ok()
    }

    /// Stores the address for the manager and the agent that do not know it. Returns whether there was one.
    fn redirect(&self, address: &str, directories: &DataDirectories) -> Result<bool, Error> {
        let update = |info: &Option<v1::GetClusterInfoResponse>, known: Vec<String>| {
            let info = info.as_ref().filter(|_| known.iter().all(|known| known != address))?;
            let others = info.managers.iter().filter(|it| it.id != info.manager_id).map(|it| it.address.clone());
            Some(others.chain([address.to_owned()]).collect::<Vec<_>>())
        };
        let for_manager = update(&self.manager, formation::managers(&directories.manager()).unwrap_or_default());
        if let Some(addresses) = &for_manager {
            formation::store_managers(&directories.manager(), addresses)?;
            say!("this machine's manager stays a member, and looks for the others at {address}");
        }
        let for_node = update(&self.node, membership::read_managers(&directories.agent()).unwrap_or_default());
        if let Some(addresses) = &for_node {
            membership::redirect(&directories.agent(), addresses)?;
            say!("this machine stays the same node, and looks for the managers at {address}");
        }
        Ok(for_manager.is_some() || for_node.is_some())
    }
}

async fn connect(dialer: Dialer) -> Result<ClusterClient<Channel>, Error> {
    let unreachable = |error| Error::NotJoined { manager: dialer.to_string(), why: warren_pki::reason(&error) };
    dialer.connect().await.map(ClusterClient::new).map_err(unreachable)
}

/// Whether a manager of the token's cluster answers at one of these addresses.
async fn reaches_any(addresses: &[String], token: &Token) -> bool {
    let attempts = addresses.iter().map(async |address| connect(Dialer::newcomer(address, token)?).await);
    let mut attempts = FuturesUnordered::from_iter(attempts);
    while let Some(attempt) = attempts.next().await {
        if attempt.is_ok() {
            return true;
        }
    }
    false
}

/// A cluster's answer to a token.
enum Admission {
    Granted(v1::JoinClusterResponse),
    /// The token is for a role that this machine has in that cluster.
    HasRole(v1::Role),
}

async fn ask_admission(
    token: &Token,
    request: &Request,
    address: &str,
    member: &Recognized,
    directories: &DataDirectories,
    settling: &SettleOptions,
) -> Result<Admission, Error> {
    // The cluster determines the token's role. It must not admit this machine in a role that is already taken here.
    let (manager_free, agent_free) =
        (formation::check_free(&directories.manager()), membership::check_free(&directories.agent()));
    let roles = [
        (v1::Role::Manager, manager_free.is_err()),
        (v1::Role::Worker, agent_free.is_err() || member.node.is_some()),
        (v1::Role::Admin, true),
    ];
    let mut cluster = connect(Dialer::newcomer(address, token)?).await?;
    let asked = v1::JoinClusterRequest {
        secret: token.secret(),
        certificate_request: request.pem().to_owned(),
        node_id: membership::node_id(&directories.agent())?,
        hostname: settling.hostname(),
        taken: roles.into_iter().filter_map(|(role, is_taken)| is_taken.then_some(role.into())).collect(),
        schema: warren_manager::state::SCHEMA,
        expired_certificate: String::new(),
    };
    let refused = match cluster.join_cluster(asked).await {
        Err(refused) if refused.code() == Code::FailedPrecondition => refused,
        joined => return Ok(Admission::Granted(joined?.into_inner())),
    };
    // If the role is taken by a member of another cluster, the local check's error is preferred: it names the directory.
    match Details::of(&refused).cause {
        Cause::TokenForManager if member.manager.is_some() => return Ok(Admission::HasRole(v1::Role::Manager)),
        Cause::TokenForWorker if member.node.is_some() => return Ok(Admission::HasRole(v1::Role::Worker)),
        Cause::TokenForManager => manager_free?,
        Cause::TokenForWorker => match &member.refusal {
            // With a certificate of another cluster, there is no connection.
            None | Some(Error::NotJoined { .. }) => agent_free?,
            Some(why) => {
                return Err(membership::Error::Disowned { why: why.to_string(), data_dir: directories.agent() }.into());
            }
        },
        Cause::TokenForOperator => return Err(Error::Usage(format!("{}: use `warren login`", refused.message()))),
        _ => {}
    }
    Err(Error::Usage(refused.message().to_owned()))
}

/// Writes the files of a new member, and waits for it.
async fn set_up(
    client: &ClientArguments,
    joined: &v1::JoinClusterResponse,
    request: &Request,
    directories: &DataDirectories,
    settling: &SettleOptions,
) -> Result<(), Error> {
    let describe = |what: &str, directory: &Path| {
        say!(
            "this machine is {what} {} of cluster {}, with its data in {}",
            joined.id,
            joined.cluster_id,
            directory.display()
        );
    };
    if joined.role() == v1::Role::Manager {
        let waits = is_manager_unjoined(client, directories).await;
        formation::set_up_joined(&directories.manager(), joined, &request.key_pem())?;
        describe("manager", &directories.manager());
        return wait_for_manager(client, directories, &joined.cluster_id, waits, settling).await;
    }
    membership::set_up_joined(&directories.agent(), joined, &request.key_pem())?;
    if let Some(hostname) = &settling.hostname {
        membership::store_hostname(&directories.agent(), hostname)?;
    }
    describe("node", &directories.agent());
    if settling.wait { agent_is_in_session(&directories.agent(), settling.timeout).await } else { Ok(()) }
}

async fn agent_is_in_session(agent: &Path, timeout: Duration) -> Result<(), Error> {
    let end = Instant::now() + timeout;
    while !membership::has_registered(agent) {
        if Instant::now() >= end {
            let why = "check that it is running, and read its log".to_owned();
            return Err(NodeError::NotSettled { what: "the agent", timeout, why }.into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
