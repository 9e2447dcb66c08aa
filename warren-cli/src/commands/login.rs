//! `warren login`: access to a cluster from a machine that is not part of it.

mod sso;

use std::{io, path::Path};

use clap::Args;
use warren_pki::Token;

use crate::{
    client::login::{Login, log_in},
    error::Error,
    output::{say, terminal},
};

#[derive(Args, Debug)]
pub(crate) struct Arguments {
    /// Login token from `warren operator create`. Other users of this machine can see it in the process list: use
    /// WARREN_LOGIN_TOKEN or standard input instead [default: WARREN_JOIN_TOKEN, or read from standard input]
    #[arg(long, env = "WARREN_LOGIN_TOKEN", hide_env_values = true)]
    token: Option<String>,
    /// Address of any manager of the cluster, as HOST:PORT [default with --sso: those of the last login]
    #[arg(required_unless_present = "sso")]
    address: Option<String>,
    /// Overwrite the certificate of an earlier login.
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    provider: sso::SsoArguments,
}

/// Reads a token from `WARREN_JOIN_TOKEN`, or else from standard input.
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
    let address = arguments.address.as_deref();
    address.map(warren_pki::check_address).transpose()?;
    let previous = if arguments.replace { Login::load(directory).unwrap_or_default() } else { Login::load(directory)? };
    // An operator's login could not be had again.
    if let Some(known) =
        previous.as_ref().filter(|known| !(arguments.replace || known.is_expired() || known.is_session()))
    {
        let cluster = known.credentials.identity().cluster;
        return Err(Error::LoggedIn { cluster, directory: directory.to_owned() });
    }
    let (false, Some(manager)) = (arguments.provider.sso, address) else {
        return sso::login(&arguments.provider, address, previous, directory).await;
    };
    let token: Token =
        arguments.token.clone().filter(|token| !token.is_empty()).map_or_else(read_token, Ok)?.parse()?;
    let cluster = log_in(manager, &token, directory).await?;
    say!("logged in to cluster {cluster}");
    Ok(())
}
