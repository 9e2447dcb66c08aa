//! `warren logout`.

use std::{fs, path::Path, time::Duration};

use warren_pki::Credentials;
use warren_proto::v1::{self, sign_in_client::SignInClient};

use crate::{
    client::login::{Login, MANAGERS, failed},
    error::Error,
    output::{self, say},
};

/// How long the managers may take to end a session.
const TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) async fn logout(directory: &Path) -> Result<(), Error> {
    let Some(known) = Login::load(directory)? else { return Err(Error::NotLoggedIn) };
    if known.is_session() && !known.is_expired() && tokio::time::timeout(TIMEOUT, has_ended(&known)).await != Ok(true) {
        output::warn("no manager has confirmed the end of the session: it lasts until it expires");
    }
    Credentials::remove(directory)?;
    let path = directory.join(MANAGERS);
    fs::remove_file(&path).map_err(failed(&path))?;
    say!("logged out of cluster {}", known.credentials.identity().cluster);
    Ok(())
}

/// Ends the session of a login, unless it has ended already.
async fn has_ended(login: &Login) -> bool {
    let Ok(channel) = login.connect(None).await else { return false };
    let outcome = SignInClient::new(channel).sign_out(v1::SignOutRequest {}).await;
    outcome.err().is_none_or(|status| status.code() == tonic::Code::Unauthenticated)
}
