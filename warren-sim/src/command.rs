//! A command that an operator gives once, to the leader.

use std::{error::Error as _, time::Duration};

use tonic::{Code, Status, transport::Channel};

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
