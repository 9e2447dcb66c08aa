//! Waits for rollouts: shows what the manager says about them, and decides only when to give up.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    time::{Duration, Instant},
};

use futures::future::join_all;
use tokio::sync::Mutex;
use warren_proto::v1::{self, RolloutState, deployments_client::DeploymentsClient, service_spec::Mode};
use warren_rollout::{
    container, failure_action,
    time::{span, unix},
};

use super::display::Display;
use crate::{
    client::{ClientArguments, Connection},
    error::Error,
    objects::{
        deployment,
        follower::{RETRY, is_over},
        service,
    },
    output::{self, printable, printable_lines},
    signals,
    views::logs,
};

/// A wait that cannot succeed in time is cut short if more than this is left of it.
const SHORT_WAIT: Duration = Duration::from_secs(15);

/// When a wait gives up.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Limit {
    /// This long after it began.
    Total(Duration),
    /// This long after any of its services last made progress: they may be queued behind each other on a node.
    SinceProgress(Duration),
}

impl Limit {
    /// `None` if it is too far away for the clock.
    pub(crate) fn deadline(self, began: Instant, progressed_at: Instant) -> Option<Instant> {
        match self {
            Self::Total(timeout) => began.checked_add(timeout),
            Self::SinceProgress(timeout) => progressed_at.checked_add(timeout),
        }
    }
}

/// What the waits of one command share.
struct Waiter<'a> {
    client: &'a ClientArguments,
    connection: Mutex<Option<DeploymentsClient<Connection>>>,
    began: Instant,
    progressed_at: Cell<Instant>,
    limit: Option<Limit>,
    stable: Option<Duration>,
    /// Time between reports on a rollout in progress. Its end is reported at once.
    interval: Duration,
    display: Display,
    /// The last log lines of failed containers, by name. A dependency's failure is also that of all its dependants.
    last_output: RefCell<BTreeMap<String, Vec<String>>>,
}

/// Waits for all of these services and jobs at once.
pub(crate) async fn all_ready(
    client: &ClientArguments,
    services: Vec<v1::Service>,
    limit: Option<Limit>,
    stable: Option<Duration>,
) -> Result<(), Error> {
    let began = Instant::now();
    let waiter = Waiter {
        client,
        connection: Mutex::default(),
        began,
        progressed_at: Cell::new(began),
        limit,
        stable,
        // At most 100 calls a second for up to 2,000 services.
        interval: Duration::from_millis(10 * services.len().clamp(25, 2000) as u64),
        display: Display::new(),
        last_output: RefCell::default(),
    };
    let outcomes = tokio::select! {
        outcomes = join_all(services.iter().map(|service| waiter.until_ready(service))) => outcomes,
        interrupted = signals::interruption() => {
            let code = interrupted?;
            drop(waiter);
            eprintln!("stopped waiting; the change continues. To wait again, run `warren service wait`");
            return Err(Error::Exited(code));
        }
    };
    let last_output = waiter.last_output.take();
    drop(waiter);
    for (name, lines) in last_output {
        eprintln!("last output of {}:\n  {}", printable(&name), printable_lines(&lines.join("\n  ")));
    }
    let mut conclusions = Vec::new();
    for (outcome, asked) in outcomes.into_iter().zip(&services) {
        conclusions.push(outcome.and_then(|ready| conclude(&ready, asked)));
    }
    Error::all(conclusions)
}

/// Prints what else there is to know about a ready service, which was `asked` when the wait began. Fails if a deployment has
/// made it worse during the wait.
fn conclude(service: &v1::Service, asked: &v1::Service) -> Result<(), Error> {
    let Some(v1::ServiceSpec { name, mode, update_config, .. }) = &service.spec else { return Ok(()) };
    service::warn_of_mixed_images(service);
    if matches!(mode, Some(Mode::Global(_))) && service.status.unwrap_or_default().desired == 0 {
        eprintln!("service {name} has no containers: no node meets its constraints, or those that do are drained");
    }
    if !service.unmet_dependency.is_empty() {
        eprintln!("service {name} {}: a dependency awaits promotion (`warren service ls`)", service.unmet_dependency);
        return Ok(());
    }
    let Some(latest) = &service.deployment else { return Ok(()) };
    let line = format!("deployment of {name}: {}{}", deployment::summary(latest), deployment::advice(service));

    if deployment::is_worse(latest) {
        let had_ended =
            asked.deployment.as_ref().is_some_and(|it| it.to_revision == latest.to_revision && it.ended_at.is_some());
        let action = failure_action(&update_config.clone().unwrap_or_default(), latest.strategy());
        // With any action but `continue`, a worse deployment has come this far only because an operator has accepted it.
        let is_accepted = action != v1::FailureAction::Continue;
        if !had_ended && !is_accepted {
            return Err(Error::Worse(line));
        }
        output::warn(&line);
    } else if latest.ended_at.is_none() || (latest.verdict.is_some() && unix(latest.ended_at) >= unix(asked.updated_at))
    {
        eprintln!("{}", printable(&line));
    }
    Ok(())
}

impl Waiter<'_> {
    fn deadline(&self) -> Option<Instant> {
        self.limit?.deadline(self.began, self.progressed_at.get())
    }

    fn time_left(&self) -> Duration {
        self.deadline().map_or(Duration::MAX, |deadline| deadline.saturating_duration_since(Instant::now()))
    }

    /// Waits until a service is ready or awaits promotion, and returns it.
    async fn until_ready(&self, asked: &v1::Service) -> Result<v1::Service, Error> {
        let spec = asked.spec.clone().unwrap_or_default();
        let name = spec.name.clone();
        let outcome = self.follow(asked, spec).await;
        self.display.finish(&name);
        outcome
    }

    async fn follow(&self, asked: &v1::Service, spec: v1::ServiceSpec) -> Result<v1::Service, Error> {
        let mut revision = asked.revision;
        loop {
            let rollout = match self.rollout(asked, revision).await {
                // The connection to the manager was lost: continues with another one.
                Err(error) if error.is_transient() && !is_over(self.deadline()) => {
                    *self.connection.lock().await = None;
                    self.display.show(&spec.name, "(reconnecting to a manager)".to_owned());
                    tokio::time::sleep(RETRY).await;
                    continue;
                }
                other => other?,
            };
            // A later change is waited for instead.
            revision = rollout.service.as_ref().map_or(revision, |service| service.revision);
            let progressed_at = Instant::now().checked_sub(span(rollout.stalled_for)).unwrap_or(self.began);
            self.progressed_at.set(self.progressed_at.get().max(progressed_at));
            let line = format!("{}/{}", rollout.ready, rollout.desired);
            let reason = rollout.reasons.first().map(|reason| format!("{line} ({reason})"));
            self.display.show(&spec.name, reason.unwrap_or(line));
            let more = match rollout.state() {
                RolloutState::Complete | RolloutState::AwaitingPromotion => {
                    return Ok(rollout.service.unwrap_or_default());
                }
                RolloutState::Failed | RolloutState::Paused => None,
                _ if is_over(self.deadline()) => None,
                _ if self.is_retried_too_late(&rollout) => Some("the next attempt comes after the timeout"),
                _ => continue,
            };
            let name = spec.name.clone();
            let mut error = self.not_ready(spec, &rollout, more).await;
            if let Error::ServiceFailed { why, .. } = &mut error
                && let Some(unready) = self.until_restored(asked, &name, rollout).await
            {
                why.push_str(&format!("; the earlier revision is not back yet: {}", counts(&unready)));
            }
            return Err(error);
        }
    }

    /// Waits until a service that is being rolled back serves again, so that "rolled back" is true when it is printed.
    /// Returns the last report if it gives up.
    async fn until_restored(&self, asked: &v1::Service, name: &str, mut rollout: v1::Rollout) -> Option<v1::Rollout> {
        // The first report is that of the revision which has failed.
        let mut has_failed = false;
        loop {
            let service = rollout.service.as_ref()?;
            let rollback =
                service.deployment.as_ref().filter(|it| it.restores_revision != 0 && it.ended_at.is_none())?;
            if rollout.ready >= rollout.desired {
                return None;
            }
            if has_failed || is_over(self.deadline()) {
                return Some(rollout);
            }
            self.display.show(name, format!("{}/{} (rolling back)", rollout.ready, rollout.desired));
            let Ok(next) = self.rollout(asked, rollback.to_revision).await else { return Some(rollout) };
            let is_overdue = rollback.verdict.as_ref().is_some_and(|it| it.outcome() == v1::VerdictOutcome::Worse);
            has_failed = is_overdue || next.failed.is_some() || next.state() != RolloutState::Progressing;
            rollout = next;
        }
    }

    /// Returns the next report on a rollout.
    async fn rollout(&self, service: &v1::Service, revision: u64) -> Result<v1::Rollout, Error> {
        let wait = self.interval.min(self.time_left());
        let request = v1::GetRolloutRequest {
            service: service.id.clone(),
            revision,
            stable: self.stable.map(Into::into),
            wait: Some(wait.into()),
        };
        Ok(self.connect().await?.get_rollout(request).await?.into_inner())
    }

    async fn connect(&self) -> Result<DeploymentsClient<Connection>, Error> {
        let mut connection = self.connection.lock().await;
        match &*connection {
            Some(known) => Ok(known.clone()),
            None => Ok(connection.insert(self.client.deployments().await?).clone()),
        }
    }

    /// Returns whether the backoff after a container's failure outlasts the wait.
    fn is_retried_too_late(&self, rollout: &v1::Rollout) -> bool {
        let Some(failed) = &rollout.failed else { return false };
        let Some(next_try) = output::left(failed.next_try_at.as_ref()) else { return false };
        // This machine's clock may be behind the leader's.
        let backoff = unix(failed.next_try_at).saturating_sub(container::changed_at(failed));
        (SHORT_WAIT..next_try.min(backoff)).contains(&self.time_left())
    }

    async fn not_ready(&self, spec: v1::ServiceSpec, rollout: &v1::Rollout, more: Option<&str>) -> Error {
        /// Maximum number of reasons in the error.
        const REASONS: usize = 3;
        let after = self.began.elapsed();
        let message = Some(rollout.message.as_str()).filter(|message| !message.is_empty());
        let reasons: Vec<_> = message.or(more).into_iter().chain(rollout.reasons.iter().map(String::as_str)).collect();
        let mut why = reasons[..reasons.len().min(REASONS)].join("; ");
        if reasons.len() > REASONS {
            why = format!("{why}; and {} more", reasons.len() - REASONS);
        }
        if let Some(failed) = &rollout.failed
            && let lines = logs::last_lines(self.client, failed).await
            && !lines.is_empty()
        {
            self.last_output.borrow_mut().insert(container::name(failed), lines);
        }
        if spec.job.is_some() {
            return Error::NotCompleted { job: spec.name, after, why };
        }
        if message.is_some() {
            why.extend(rollout.service.as_ref().map(deployment::advice));
            return Error::ServiceFailed { service: spec.name, why };
        }
        let latest = rollout.service.as_ref().and_then(|service| service.deployment.as_ref());
        let worse = latest.filter(|it| it.ended_at.is_none() && deployment::is_worse(it)).and_then(deployment::verdict);
        why.extend(worse.map(|verdict| format!("; the new revision is {verdict}")));
        Error::NotReady { service: spec.name, counts: counts(rollout), after, why }
    }
}

/// Says how many containers are ready: during an update, new and old ones apart.
fn counts(rollout: &v1::Rollout) -> String {
    let (ready, desired) = (rollout.ready.min(rollout.desired), rollout.desired);
    match rollout.old {
        0 => format!("{ready} of {desired} containers ready"),
        1 => format!("{ready} of {desired} new containers ready, 1 old one still serves"),
        old => format!("{ready} of {desired} new containers ready, {old} old ones still serve"),
    }
}
