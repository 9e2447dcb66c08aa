//! `warren login`: access to a cluster from a machine that is not part of it.

use std::{fs, io, path::Path};

use clap::Args;
use warren_pki::{Credentials, Dialer, Request, Token};
use warren_proto::v1::{self, cluster_client::ClusterClient};

use crate::{
    client::login::{Login, addresses_to_save, failed, write_managers},
    error::Error,
    output::{say, terminal},
};

#[derive(Args, Debug)]
pub(crate) struct Arguments {
    /// Login token from `warren operator create`. Other users of this machine can see it in the process list: use
    /// WARREN_LOGIN_TOKEN or standard input instead [default: WARREN_JOIN_TOKEN, or read from standard input]
    #[arg(long, env = "WARREN_LOGIN_TOKEN", hide_env_values = true)]
    token: Option<String>,
    /// Address of any manager of the cluster, as HOST:PORT.
    address: String,
    /// Overwrite the certificate of an earlier login.
    #[arg(long)]
    replace: bool,
}

/// Reads a token from `WARREN_JOIN_TOKEN`, which scripts for the first release set, or else from standard input.
fn read_token() -> Result<String, Error> {
    if let Some(token) = std::env::var("WARREN_JOIN_TOKEN").ok().filter(|token| !token.is_empty()) {
        return Ok(token);
    }
    if terminal::is_input() {
        eprint!("login token: ");
    }
    let line = warren_input::read_token(io::stdin().lock())?;
    if line.is_empty() {
        let why = "the login token is missing: set WARREN_LOGIN_TOKEN, or pass it on standard input";
        return Err(Error::Usage(why.to_owned()));
    }
    Ok(line)
}

pub(crate) async fn login(arguments: &Arguments, directory: &Path) -> Result<(), Error> {
    let manager = &arguments.address;
    warren_pki::check_address(manager)?;
    if !arguments.replace
        && let Some(known) = Login::load(directory)?
        && !known.is_expired()
    {
        let cluster = known.credentials.identity().cluster;
        return Err(Error::LoggedIn { cluster, directory: directory.to_owned() });
    }
    let token: Token =
        arguments.token.clone().filter(|token| !token.is_empty()).map_or_else(read_token, Ok)?.parse()?;
    let request = Request::new()?;
    let channel = Dialer::newcomer(manager, &token)?.connect().await;
    let channel =
        channel.map_err(|error| Error::NotJoined { manager: manager.clone(), why: warren_pki::reason(&error) })?;
    let asked = v1::JoinClusterRequest {
        secret: token.secret(),
        certificate_request: request.pem().to_owned(),
        taken: vec![v1::Role::Manager.into(), v1::Role::Worker.into()],
        ..Default::default()
    };
    let joined = match ClusterClient::new(channel).join_cluster(asked).await {
        Err(refused) if refused.code() == tonic::Code::FailedPrecondition => {
            return Err(Error::Usage(format!("{}: use `warren cluster join`", refused.message())));
        }
        joined => joined?.into_inner(),
    };
    fs::create_dir_all(directory).map_err(failed(directory))?;
    write_managers(directory, &addresses_to_save(joined.managers.into_iter(), manager))?;
    // Written last: the login exists once the certificate does.
    Credentials::create(directory, &request.key_pem(), &joined.certificate, &joined.authorities)?;
    say!("logged in to cluster {}", joined.cluster_id);
    Ok(())
}
