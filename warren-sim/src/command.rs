//! A command that an operator gives once, to the leader.

use std::{error::Error as _, time::Duration};

use tonic::{Code, Status, transport::Channel};
use warren_proto::v1::{self, backups_client::BackupsClient};

use crate::{
    network,
    shared::{Shared, manager_name},
};

const MAX_WAIT: Duration = Duration::from_secs(3);

/// Makes the calls of a stack's operator, if there is a leader. An error that no fault explains ends the run.
pub(crate) async fn give<F>(shared: &Shared, stack: &str, calls: impl FnOnce(Channel) -> F)
where
    F: Future<Output = Result<(), Status>>,
{
    let Some(leader) = shared.leader() else { return };
    let Ok(channel) = network::connect(&manager_name(leader)).await else { return };
    let Ok(Err(status)) = tokio::time::timeout(MAX_WAIT, calls(channel)).await else { return };
    let told = format!("the operator of {stack} was told {:?}: {}", status.code(), status.message());
    // The leader may have been killed, or the stack may have moved on.
    let expected =
        [Code::Unavailable, Code::DeadlineExceeded, Code::Cancelled, Code::Aborted, Code::FailedPrecondition];
    if status.source().is_some() || expected.contains(&status.code()) {
        shared.trace(told);
    } else {
        shared.fail(told);
    }
}

/// Enables backups that only operators start.
pub(crate) async fn enable_backups(channel: Channel) -> Result<(), Status> {
    let repository =
        v1::BackupRepository { url: "/simulated".to_owned(), password: "secret".to_owned(), ..Default::default() };
    let settings =
        v1::BackupSettings { schedule: "0 0 29 2 *".to_owned(), host_paths: Some(true), ..Default::default() };
    let request = v1::EnableBackupsRequest { repository: Some(repository), settings: Some(settings) };
    BackupsClient::new(channel).enable_backups(request).await.map(drop)
}
