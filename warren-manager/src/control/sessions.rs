//! The leader's loop that removes expired sessions from the state. They are refused from their expiry on, also before that.

use std::time::Duration;

use tokio::sync::watch;

use crate::{
    state::{Change, SessionChange},
    store::Store,
};

const INTERVAL: Duration = Duration::from_secs(10);

/// Runs until the manager stops.
pub(crate) async fn expire(store: Store, mut leads: watch::Receiver<bool>) -> Result<(), watch::error::RecvError> {
    loop {
        leads.wait_for(|leads| *leads).await?;
        let now = store.now();
        if store.view().has_expired_sessions(now)
            && let Err(error) = store.transact_each(vec![Change::Session(SessionChange::Expire(now))]).await
        {
            tracing::debug!(%error, "cannot remove expired sessions; retrying");
        }
        tokio::time::sleep(INTERVAL).await;
    }
}
