//! Waits for services, using the manager's watch. A service is ready when each container has the current revision, and
//! has run for long enough, is healthy, or has completed.

mod assess;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    io::{IsTerminal as _, Write as _},
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use clap::Args;
use futures::{FutureExt as _, StreamExt as _, future::join_all, stream::FuturesOrdered};
use tonic::Streaming;
use warren_manifest::parse;
use warren_proto::v1::{
    self, RestartCondition, WatchContainersResponse, service_spec::Mode, watch_containers_response::Change,
};

use crate::{
    client::ClientArguments,
    complete,
    error::Error,
    logs,
    objects::{container, node, service},
    output::{self, printable, say},
};
use assess::{Assessment, End, assess};
pub(crate) use assess::{failure, is_final, slots};

#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct WaitArguments {
    /// Wait until every container runs the current spec and is ready, or has completed and is not restarted; exits 1
    /// with the reason on timeout or failure
    #[arg(long)]
    pub(crate) wait: bool,
    /// Timeout of --wait, in total: a number of seconds, or 90s, 5m
    #[arg(long, default_value = "60", value_name = "DURATION", requires = "wait", value_parser = parse::seconds)]
    pub(crate) timeout: u64,
    /// How long a container without a health check must run before waiting succeeds: a number of seconds, or 10s, 1m
    #[arg(long, default_value = "5", env = "WARREN_STABLE_S", value_name = "DURATION", value_parser = parse::seconds)]
    pub(crate) stable: u64,
}

/// Like [`WaitArguments`], for removals.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct RemovalArguments {
    /// Wait until all containers are removed; exits 1 on timeout.
    #[arg(long)]
    pub(crate) wait: bool,
    /// Timeout of --wait, in total: a number of seconds, or 90s, 5m
    #[arg(long, default_value = "60", value_name = "DURATION", requires = "wait", value_parser = parse::seconds)]
    pub(crate) timeout: u64,
}

impl WaitArguments {
    fn deadline(self, began: Instant) -> Option<Instant> {
        Some(began + Duration::from_secs(self.timeout))
    }
}

/// The containers of a service or stack, kept up to date by a watch.
pub(crate) struct Follower {
    containers: BTreeMap<String, v1::Container>,
    changes: Streaming<WatchContainersResponse>,
}

impl Follower {
    /// Follows a service or, if `service` is empty, the client's stack.
    pub(crate) async fn start(client: &ClientArguments, service: &str) -> Result<Self, Error> {
        let (containers, since_revision) = container::list(client, service.to_owned(), String::new()).await?;
        let request = v1::WatchContainersRequest {
            service: client.qualify(service),
            since_revision,
            stack: client.stack().to_proto(),
            all_stacks: client.all_stacks(),
        };
        let changes = client.containers().await?.watch_containers(request).await?.into_inner();
        let containers = containers.into_iter().map(|container| (container.id.clone(), container)).collect();
        Ok(Self { containers, changes })
    }

    /// Waits for a change, until `until` at most.
    async fn changed(&mut self, until: Instant) -> Result<(), Error> {
        let Ok(message) = tokio::time::timeout_at(until.into(), self.changes.message()).await else { return Ok(()) };
        self.apply(message?)
    }

    /// Applies the changes that have already arrived.
    fn catch_up(&mut self) -> Result<(), Error> {
        while let Some(message) = self.changes.message().now_or_never() {
            self.apply(message?)?;
        }
        Ok(())
    }

    fn apply(&mut self, message: Option<WatchContainersResponse>) -> Result<(), Error> {
        match message.and_then(|message| message.change) {
            Some(Change::Changed(container)) => drop(self.containers.insert(container.id.clone(), container)),
            Some(Change::Deleted(id)) => drop(self.containers.remove(&id)),
            None => return Err(tonic::Status::unavailable("the manager ended the watch").into()),
        }
        Ok(())
    }
}

/// Interval for fetching the service itself: it may be scaled during the wait.
const REFETCH_INTERVAL: Duration = Duration::from_secs(1);
/// Grace period before a failure is reported as final: the container may be retried on another node.
const RETRY_GRACE: Duration = Duration::from_secs(1);
/// A wait that cannot succeed in time is cut short if more than this is left of it.
const SHORT_WAIT: Duration = Duration::from_secs(15);
/// Exit code after SIGINT, as in shells.
const INTERRUPTED: u8 = 130;
/// Delay before a retry when managers do not answer.
const RETRY: Duration = Duration::from_millis(500);

/// Retries a call while managers do not answer, as during a leader election, until the deadline.
pub(crate) async fn retry_while_unavailable<T>(
    deadline: Option<Instant>,
    call: impl AsyncFn() -> Result<T, Error>,
) -> Result<T, Error> {
    loop {
        match call().await {
            Err(error) if error.is_transient() && !is_over(deadline) => tokio::time::sleep(RETRY).await,
            other => return other,
        }
    }
}

fn is_over(deadline: Option<Instant>) -> bool {
    deadline.is_some_and(|deadline| Instant::now() >= deadline)
}

/// Shows the progress of services on one line of a terminal.
struct Display {
    lines: Mutex<BTreeMap<String, String>>,
    is_shown: bool,
}

impl Display {
    fn new() -> Self {
        Self { lines: Mutex::default(), is_shown: std::io::stderr().is_terminal() }
    }

    fn show(&self, service: &str, line: String) {
        /// Maximum width: a line that wraps cannot be cleared.
        const WIDTH: usize = 79;
        if !self.is_shown {
            return;
        }
        let mut lines = self.lines.lock().unwrap_or_else(PoisonError::into_inner);
        if lines.insert(service.to_owned(), line.clone()).as_ref() != Some(&line) {
            let all: Vec<_> = lines.iter().map(|(service, line)| format!("{service} {line}")).collect();
            let line: String = printable(&all.join(", ")).chars().take(WIDTH).collect();
            let mut stderr = std::io::stderr();
            // Errors are ignored: stderr may be closed.
            let _ = write!(stderr, "\r\x1b[K{line}");
            let _ = stderr.flush();
        }
    }
}

impl Drop for Display {
    fn drop(&mut self) {
        if self.is_shown && !self.lines.lock().unwrap_or_else(PoisonError::into_inner).is_empty() {
            eprint!("\r\x1b[K");
        }
    }
}

/// Waits for all of these services at once until they are ready.
pub(crate) async fn ready(
    client: &ClientArguments,
    services: Vec<v1::Service>,
    wait: WaitArguments,
) -> Result<(), Error> {
    if !wait.wait {
        return Ok(());
    }
    let began = Instant::now();
    all_ready(client, services, began, wait.deadline(began), Duration::from_secs(wait.stable)).await
}

async fn all_ready(
    client: &ClientArguments,
    services: Vec<v1::Service>,
    began: Instant,
    deadline: Option<Instant>,
    stable: Duration,
) -> Result<(), Error> {
    let display = Display::new();
    let waits = services.into_iter().map(|service| {
        let asked_at = elapsed(service.updated_at.as_ref());
        let wait = Wait {
            client,
            began,
            deadline,
            stable,
            display: &display,
            asked_at,
            seen: HashMap::new(),
            stuck_since: None,
        };
        wait.until_ready(service)
    });
    let outcomes = tokio::select! {
        outcomes = join_all(waits) => outcomes,
        interrupted = tokio::signal::ctrl_c() => {
            interrupted.map_err(Error::Io)?;
            drop(display);
            eprintln!("stopped waiting; the change continues. To wait again, run `warren service wait`");
            return Err(Error::Exited(INTERRUPTED));
        }
    };
    drop(display);
    Error::all(outcomes.into_iter().map(|outcome| {
        let is_empty = outcome?;
        if let Some(service) = is_empty {
            eprintln!(
                "service {service} has no containers: no node meets its constraints, or those that do are drained"
            );
        }
        Ok(())
    }))
}

/// A wait for one service.
struct Wait<'a> {
    client: &'a ClientArguments,
    began: Instant,
    deadline: Option<Instant>,
    stable: Duration,
    display: &'a Display,
    /// Time of the change that is waited for, by the leader's clock.
    asked_at: Duration,
    /// When each unproven container was first seen running, by container ID.
    seen: HashMap<String, Instant>,
    /// Since when a container has failed for good.
    stuck_since: Option<Instant>,
}

/// Returns the time from the Unix epoch.
fn elapsed(at: Option<&pbjson_types::Timestamp>) -> Duration {
    let (seconds, nanos) = at.map(|at| (at.seconds, at.nanos)).unwrap_or_default();
    Duration::new(u64::try_from(seconds).unwrap_or_default(), u32::try_from(nanos).unwrap_or_default())
}

impl Wait<'_> {
    /// Waits until the service is ready. Returns its name if it is a global service with no desired containers.
    async fn until_ready(mut self, mut service: v1::Service) -> Result<Option<String>, Error> {
        let id = service.id.clone();
        let name = service.spec.clone().unwrap_or_default().name;
        loop {
            let followed =
                retry_while_unavailable(self.deadline, async || Follower::start(self.client, &id).await).await?;
            match self.follow(followed, &mut service, &name).await {
                // The connection to the manager was lost: continues with another one.
                Err(error) if error.is_transient() && !is_over(self.deadline) => tokio::time::sleep(RETRY).await,
                other => {
                    other?;
                    let is_global = service.spec.is_some_and(|spec| matches!(spec.mode, Some(Mode::Global(_))));
                    return Ok(Some(name).filter(|_| is_global && service.status.unwrap_or_default().desired == 0));
                }
            }
        }
    }

    async fn follow(&mut self, mut follower: Follower, service: &mut v1::Service, name: &str) -> Result<(), Error> {
        let mut fetched_at = Instant::now();
        loop {
            let assessment = assess(service, follower.containers.values());
            let unproven_for = self.unproven_for(&assessment, service, &follower.containers);
            self.stuck_since = assessment.is_stuck.then(|| self.stuck_since.unwrap_or_else(Instant::now));
            let is_stuck = self.stuck_since.is_some_and(|since| since.elapsed() >= RETRY_GRACE);
            let line = format!("{}/{}", assessment.ready, assessment.desired);
            let reason = assessment.reasons.first().map(|reason| format!("{line} ({reason})"));
            self.display.show(name, reason.unwrap_or(line));
            if assessment.is_ready() && unproven_for.is_zero() {
                // The watch does not show whether a node is down, or whether all nodes send requests to the ready
                // containers yet, so the manager is asked.
                let fresh = service::get_applied(self.client, &service.id).await?;
                let running = fresh.status.unwrap_or_default().running as usize;
                let is_down = running < follower.containers.values().filter(|it| container::runs(it)).count();
                if fresh.revision == service.revision && !is_down {
                    service::warn_of_mixed_images(&fresh);
                    return Ok(());
                }
                *service = fresh;
                if is_over(self.deadline) {
                    let assessment = assess(service, follower.containers.values());
                    let unnamed = (is_down && assessment.is_ready()).then_some("a node is down");
                    return Err(self.not_ready(name, &assessment, unnamed).await);
                }
            } else if is_stuck || is_over(self.deadline) {
                return Err(self.not_ready(name, &assessment, None).await);
            } else if assessment.failed.as_ref().is_some_and(|failed| self.is_retried_too_late(failed)) {
                return Err(self.not_ready(name, &assessment, Some("the next attempt comes after the timeout")).await);
            }
            let mut until = fetched_at + REFETCH_INTERVAL;
            if assessment.is_ready() && !unproven_for.is_zero() {
                until = until.min(Instant::now() + unproven_for);
            }
            follower.changed(self.deadline.map_or(until, |deadline| until.min(deadline))).await?;
            follower.catch_up()?;
            if fetched_at.elapsed() >= REFETCH_INTERVAL {
                *service = service::get(self.client, &service.id).await?;
                fetched_at = Instant::now();
            }
        }
    }

    /// Returns how much longer the containers without a health check must run to count as ready.
    fn unproven_for(
        &mut self,
        assessment: &Assessment,
        service: &v1::Service,
        containers: &BTreeMap<String, v1::Container>,
    ) -> Duration {
        let now = Instant::now();
        self.seen.retain(|id, _| assessment.unproven.contains(id));
        let mut longest = Duration::ZERO;
        for id in &assessment.unproven {
            let since = *self.seen.entry(id.clone()).or_insert(now);
            // It may have been running before the change. All times are by the leader's clock.
            let asked_at = self.asked_at.max(elapsed(service.updated_at.as_ref()));
            let changed_at = containers.get(id).and_then(|container| container::status(container).changed_at);
            let ran_before = changed_at.map_or(Duration::ZERO, |at| asked_at.saturating_sub(elapsed(Some(&at))));
            longest = longest.max(self.stable.saturating_sub(ran_before + (now - since)));
        }
        longest
    }

    /// Returns whether the backoff after a container's failure outlasts the wait.
    fn is_retried_too_late(&self, failed: &v1::Container) -> bool {
        let (Some(deadline), Some(next_try)) = (self.deadline, output::left(failed.next_try_at.as_ref())) else {
            return false;
        };
        // This machine's clock may be behind the leader's.
        let failed_at = elapsed(container::status(failed).changed_at.as_ref());
        let backoff = elapsed(failed.next_try_at.as_ref()).saturating_sub(failed_at);
        (SHORT_WAIT..next_try.min(backoff)).contains(&deadline.saturating_duration_since(Instant::now()))
    }

    async fn not_ready(&self, name: &str, assessment: &Assessment, more: Option<&str>) -> Error {
        /// Maximum number of reasons in the error.
        const REASONS: usize = 3;
        let mut reasons: Vec<&str> = more.into_iter().chain(assessment.reasons.iter().map(String::as_str)).collect();
        let rest = reasons.len().saturating_sub(REASONS);
        reasons.truncate(REASONS);
        let mut why = reasons.join("; ");
        if rest > 0 {
            why = format!("{why}; and {rest} more");
        }
        if why.is_empty() && !assessment.is_ready() {
            why = format!("old containers that have not stopped yet: {}", assessment.leaving);
        } else if why.is_empty() {
            why = format!("its containers have not run for {} s yet (--stable)", self.stable.as_secs());
        }
        let after = self.began.elapsed();
        if let Some(failed) = &assessment.failed
            && let lines = logs::last_lines(self.client, failed).await
            && !lines.is_empty()
        {
            why = format!("{why}; last output of {}: {}", container::name(failed), lines.join(" | "));
        }
        Error::NotReady { service: name.to_owned(), counts: assessment.counts(), after, why }
    }
}

/// Condition to wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Until {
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
    /// Condition to wait for [default: ready, or ended if the restart policy is never or on-failure]
    #[arg(long = "for", value_name = "WHAT")]
    until: Option<Until>,
    /// Timeout: a number of seconds, or 90s, 5m [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = parse::seconds)]
    timeout: Option<u64>,
    /// How long a container without a health check must run before waiting succeeds: a number of seconds, or 10s, 1m
    #[arg(long, default_value = "5", env = "WARREN_STABLE_S", value_name = "DURATION", value_parser = parse::seconds)]
    stable: u64,
}

/// `warren service wait`.
pub(crate) async fn run(arguments: Arguments, client: &ClientArguments) -> Result<(), Error> {
    let service = service::get(client, &arguments.service).await?;
    let policy = service.spec.as_ref().and_then(|spec| spec.restart).unwrap_or_default();
    let may_end = matches!(policy.condition(), RestartCondition::Never | RestartCondition::OnFailure);
    let until = arguments.until.unwrap_or(if may_end { Until::Ended } else { Until::Ready });
    let began = Instant::now();
    let deadline = arguments.timeout.map(|timeout| began + Duration::from_secs(timeout));
    match until {
        Until::Ready => all_ready(client, vec![service], began, deadline, Duration::from_secs(arguments.stable)).await,
        Until::Ended => ended(client, service, deadline, arguments.timeout.unwrap_or_default()).await,
    }
}

async fn ended(
    client: &ClientArguments,
    mut service: v1::Service,
    deadline: Option<Instant>,
    timeout: u64,
) -> Result<(), Error> {
    let id = service.id.clone();
    let mut failed_since = None;
    loop {
        let mut follower = retry_while_unavailable(deadline, async || Follower::start(client, &id).await).await?;
        loop {
            service = match service::get(client, &id).await {
                Err(error) if error.is_transient() && !is_over(deadline) => break,
                other => other?,
            };
            let name = service.spec.clone().unwrap_or_default().name;
            match assess::end(&service, follower.containers.values()) {
                End::Exited(0) => return Ok(()),
                End::Exited(code) => return Err(Error::ServiceExited { service: name, code }),
                End::Failed(why) if failed_since.get_or_insert_with(Instant::now).elapsed() >= RETRY_GRACE => {
                    return Err(Error::ServiceFailed { service: name, why });
                }
                End::Failed(_) => {}
                End::NotYet(why) if is_over(deadline) => {
                    return Err(Error::NotEnded { service: name, timeout: Duration::from_secs(timeout), why });
                }
                End::NotYet(_) => failed_since = None,
            }
            let until = Instant::now() + REFETCH_INTERVAL;
            match follower.changed(deadline.map_or(until, |deadline| until.min(deadline))).await {
                Err(error) if error.is_transient() && !is_over(deadline) => break,
                other => other?,
            }
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// Waits until these containers have ended, and writes the exit code of each.
pub(crate) async fn containers_end(
    client: &ClientArguments,
    containers: Vec<String>,
    timeout: Option<u64>,
) -> Result<(), Error> {
    let timeout = timeout.map(Duration::from_secs);
    let deadline = timeout.map(|timeout| Instant::now() + timeout);
    // Resolved once: the name refers to another container after a replacement.
    let mut known = Vec::new();
    for container in containers {
        known.push(retry_while_unavailable(deadline, async || container::get(client, container.clone()).await).await?);
    }
    // Exit codes are printed in the given order, each as soon as possible.
    let mut ends: FuturesOrdered<_> = known.into_iter().map(|it| container_ends(client, it, deadline)).collect();
    let mut outcomes = Vec::new();
    while let Some(end) = ends.next().await {
        outcomes.push(end.and_then(|container| {
            let (status, name) = (container::status(&container), container::name(&container));
            match status.exit_code {
                Some(code) => say!("{code}"),
                None if container::has_ended(&container) => {
                    return Err(Error::NoExitCode { container: name, why: status.message });
                }
                None => {
                    let state = container::state_name(status.state());
                    return Err(Error::Running { container: name, state, timeout: timeout.unwrap_or_default() });
                }
            }
            Ok(())
        }));
    }
    Error::all(outcomes)
}

/// Waits until a container has ended, or until the deadline, and returns its last known state.
async fn container_ends(
    client: &ClientArguments,
    mut container: v1::Container,
    deadline: Option<Instant>,
) -> Result<v1::Container, Error> {
    let id = container.id.clone();
    // Records of ended containers are deleted with their service, or when there are enough newer ones.
    let forgotten = |container: &v1::Container| Error::NoExitCode {
        container: container::name(container),
        why: "its record has been deleted".to_owned(),
    };
    loop {
        if container::has_ended(&container) || is_over(deadline) {
            return Ok(container);
        }
        let started =
            retry_while_unavailable(deadline, async || Follower::start(client, &container.service_id).await).await;
        let mut follower = match started {
            Err(Error::Refused(status)) if status.code() == tonic::Code::NotFound => return Err(forgotten(&container)),
            other => other?,
        };
        loop {
            match follower.containers.get(&id) {
                Some(known) => container = known.clone(),
                None => return Err(forgotten(&container)),
            }
            if container::has_ended(&container) || is_over(deadline) {
                return Ok(container);
            }
            let until = Instant::now() + REFETCH_INTERVAL;
            match follower.changed(deadline.map_or(until, |deadline| until.min(deadline))).await {
                Err(error) if error.is_transient() && !is_over(deadline) => break,
                other => other?,
            }
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// Waits for all of these services at once until their containers are removed.
pub(crate) async fn gone(
    client: &ClientArguments,
    services: Vec<(String, Follower)>,
    wait: RemovalArguments,
) -> Result<(), Error> {
    let deadline = Instant::now() + Duration::from_secs(wait.timeout);
    let display = Display::new();
    let waits = services.into_iter().map(|(name, follower)| one_gone(client, name, follower, deadline, wait, &display));
    let outcomes = join_all(waits).await;
    drop(display);
    Error::all(outcomes)
}

async fn one_gone(
    client: &ClientArguments,
    name: String,
    mut follower: Follower,
    deadline: Instant,
    wait: RemovalArguments,
    display: &Display,
) -> Result<(), Error> {
    // After a reconnect the watch reports the containers of all services, so this service's are remembered here. The
    // service is deleted and gets no new containers.
    let own: BTreeSet<String> = follower.containers.keys().cloned().collect();
    while !follower.containers.is_empty() {
        display.show(&name, format!("{} left", follower.containers.len()));
        if Instant::now() >= deadline {
            let nodes = node::list(client).await.unwrap_or_default();
            let left = follower.containers.values().map(|container| {
                let node = nodes.iter().find(|node| node.id == container.node_id);
                let hostname = node.and_then(|node| node.description.as_ref()).map(|it| it.hostname.clone());
                let down =
                    if node.is_some_and(|node| node.status() == v1::NodeStatus::Down) { ", which is down" } else { "" };
                match hostname {
                    Some(hostname) => format!("{} on {hostname}{down}", container::name(container)),
                    None => container::name(container),
                }
            });
            let mut left: Vec<_> = left.collect();
            left.sort();
            left.truncate(3);
            let left = left.join("; ");
            return Err(Error::NotGone { service: name, timeout: Duration::from_secs(wait.timeout), left });
        }
        match follower.changed(deadline).await {
            Err(error) if error.is_transient() && Instant::now() < deadline => {
                tokio::time::sleep(RETRY).await;
                // The deleted service cannot be looked up, so all containers are listed and selected by ID.
                let all = client.cluster_wide();
                follower = retry_while_unavailable(Some(deadline), async || Follower::start(&all, "").await).await?;
            }
            other => other?,
        }
        follower.containers.retain(|id, _| own.contains(id));
    }
    Ok(())
}
