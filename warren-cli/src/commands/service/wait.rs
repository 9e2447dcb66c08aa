//! `warren service wait`.

use std::time::{Duration, Instant};

use clap::Args;
use warren_manifest::parse;
use warren_proto::v1::{self, RestartCondition};

use crate::{
    client::ClientArguments,
    error::Error,
    objects::service,
    options::complete,
    waiting::{Seconds, SecondsParser, ended, ready_and_listening, rollouts::Limit},
};

/// Condition to wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Until {
    /// Every container runs the current spec and is ready
    Ready,
    /// Every container has ended and is not restarted; exits with the first nonzero exit code
    Ended,
}

#[derive(Args, Debug)]
pub(crate) struct Arguments {
    /// Name, ID or unique ID prefix
    #[arg(add = complete::services())]
    service: String,
    /// Condition to wait for [default: ready, or ended if the restart policy is never or on-failure and the readiness
    /// is not `settled`]
    #[arg(long = "for", value_name = "WHAT")]
    until: Option<Until>,
    /// Timeout: a number of seconds, or 90s, 5m [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = parse::seconds)]
    timeout: Option<u64>,
    /// How long a container without a health check must run before waiting succeeds: a number of seconds, or 10s, 1m
    #[arg(long, default_value = "5", env = "WARREN_STABLE_S", value_name = "DURATION", value_parser = SecondsParser)]
    stable: Seconds,
}

pub(super) async fn run(arguments: Arguments, client: &ClientArguments) -> Result<(), Error> {
    let service = service::get(client, &arguments.service).await?;
    let policy = service.spec.as_ref().and_then(|spec| spec.restart).unwrap_or_default();
    let may_end = matches!(policy.condition(), RestartCondition::Never | RestartCondition::OnFailure);
    // A service from a Compose file is meant to keep running, whatever its restart policy.
    let container = service.spec.as_ref().and_then(|spec| spec.container.as_ref());
    let is_server = container.is_some_and(|it| it.readiness() == v1::ReadinessCondition::Settled);
    let until = arguments.until.unwrap_or(if may_end && !is_server { Until::Ended } else { Until::Ready });
    let timeout = arguments.timeout.map(Duration::from_secs);
    let deadline = timeout.map(|timeout| Instant::now() + timeout);
    match until {
        Until::Ready => ready_and_listening(client, vec![service], timeout.map(Limit::Total), arguments.stable).await,
        Until::Ended => ended(client, service, deadline, arguments.timeout.unwrap_or_default()).await,
    }
}
