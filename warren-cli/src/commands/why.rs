//! `warren why`: explains the steps of a container from created to ready or failed, and how long each took; then what
//! the measurements of its service show.

mod report;

use std::{collections::BTreeMap, time::Duration};

use clap::Args;
use futures::{FutureExt as _, future::join_all};
use serde::Serialize;
use tonic::{Code, Status};
use warren_proto::v1::{self, ContainerState, Health, NodeStatus};
use warren_spec::Stack;

use crate::{
    client::ClientArguments,
    error::Error,
    objects::{container, deployment, node, scaling, service, volume},
    options::complete,
    output::{self, Format, FormatArguments, say},
    views::logs,
};

#[derive(Args, Debug)]
pub(crate) struct Arguments {
    /// Service or container: name, ID or unique ID prefix [default: the findings of all services of the stack]
    #[arg(value_name = "SERVICE|CONTAINER", add = complete::services())]
    name: Option<String>,
    /// Show only what the last minutes of measurements say about the service; in JSON and YAML, with its rates.
    #[arg(long)]
    findings: bool,
    /// Print the measurements that causes are derived from, as JSON for a bug report.
    #[arg(long, conflicts_with_all = ["findings", "format"])]
    evidence: bool,
    #[command(flatten)]
    format: FormatArguments,
}

/// A step is slow if it took more than this many times as long as usual.
const SLOW: f64 = 2.0;
/// A step is not reported as slow if the difference is less than this.
const SLOW_THRESHOLD: Duration = Duration::from_millis(100);
/// Number of containers from which typical durations are taken.
const SAMPLE: usize = 50;
/// Number of pending containers that are explained to people. JSON and YAML have all.
const PENDING_SHOWN: u32 = 10;
/// Number of containers whose last output is fetched.
const OUTPUTS_SHOWN: usize = 10;

/// A container's history.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Story<'a> {
    id: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    stack: String,
    name: String,
    /// The current state and its reason, in one sentence.
    summary: String,
    steps: Vec<Step>,
    /// The last log lines of the container that failed or is not ready: this one, or the one that it replaces.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    last_output: Vec<String>,
    /// Those of its service.
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    findings: &'a [v1::Finding],
    /// Where the trouble of its service comes from.
    #[serde(skip_serializing_if = "Option::is_none")]
    cause: Option<&'a v1::RootCause>,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_incident: Option<&'a v1::IncidentSummary>,
    /// The latest one of its service.
    #[serde(skip_serializing_if = "Option::is_none")]
    deployment: Option<&'a v1::Deployment>,
    /// That of its service.
    #[serde(skip_serializing_if = "Option::is_none")]
    scaling: Option<&'a v1::Scaling>,
}

/// An event of a container, or something that was done for it.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
struct Step {
    what: &'static str,
    /// Since the container was created, in seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    at_seconds: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    took_seconds: Option<f64>,
    /// The median of the service's other containers.
    #[serde(skip_serializing_if = "Option::is_none")]
    usually_seconds: Option<f64>,
    #[serde(skip_serializing_if = "String::is_empty")]
    message: String,
}

pub(crate) async fn run(arguments: Arguments, client: &ClientArguments) -> Result<(), Error> {
    let request = v1::GetFindingsRequest {
        all_kinds: true,
        with_log_lines: !arguments.evidence,
        with_evidence: arguments.evidence,
        ..Default::default()
    };
    let Some(name) = &arguments.name else {
        let request = v1::GetFindingsRequest { stack: client.stack().to_proto(), ..request };
        return report::show(client, request, arguments.format.format).await;
    };
    let is_unknown = |error: &Error| matches!(error, Error::Refused(status) if status.code() == Code::NotFound);
    let (service, wanted) = match service::get(client, name).await {
        Ok(found) => (Some(found), None),
        Err(error) if is_unknown(&error) => match container::get(client, name.clone()).await {
            Err(error) if is_unknown(&error) => {
                let why = format!("there is no service or container {:?}", client.qualify(name));
                return Err(Status::not_found(why).into());
            }
            found => (None, Some(found?)),
        },
        Err(error) => return Err(error),
    };
    // From here on, references are complete IDs, which need no stack.
    let client = &client.in_stack(Stack::DEFAULT);
    let of_service = service.as_ref().map(|found| &found.id).or(wanted.as_ref().map(|found| &found.service_id));
    let request = v1::GetFindingsRequest { service: of_service.cloned().unwrap_or_default(), ..request };
    if arguments.findings || arguments.evidence {
        return report::show(client, request, arguments.format.format).await;
    }
    let report = report::fetch(client, request);
    let max_pending = (wanted.is_some() || matches!(arguments.format.format, Format::Table)).then_some(PENDING_SHOWN);
    let listed = container::list_some(client, of_service.cloned().unwrap_or_default(), String::new(), max_pending);
    let (listed, events, nodes, report) = tokio::try_join!(listed, events(client), node::list(client), report.map(Ok))?;
    let report = report.unwrap_or_else(|error| {
        // A container outlives its service for a moment.
        if !is_unknown(&error) {
            output::warn(&format!("findings are missing: {error}"));
        }
        None
    });
    let report = report.unwrap_or_default();
    let findings = report.services.first().map(|service| service.findings.as_slice()).unwrap_or_default();
    let containers = listed.containers;
    let node_of = |it: &v1::Container| nodes.iter().find(|node| node.id == it.node_id);
    let node_status = |it: &v1::Container| node_of(it).map_or(NodeStatus::Ready, v1::Node::status);
    let hostname = |it: &v1::Container| {
        node_of(it).and_then(|node| node.description.as_ref()).map_or("", |description| &description.hostname)
    };
    let slots = container::slots(&containers);
    // Each container to explain, with the history of its slot.
    let selected: Vec<(&v1::Container, Vec<&v1::Container>)> = match &wanted {
        Some(found) => vec![(found, containers.iter().collect())],
        None => slots.into_values().filter_map(|slot| Some((*slot.last()?, slot))).collect(),
    };
    let sample: Vec<_> = containers.iter().filter(|it| !it.node_id.is_empty()).take(SAMPLE).cloned().collect();
    let spec = service.as_ref().and_then(|found| found.spec.clone());
    let policy = spec.as_ref().map(|spec| spec.restart.unwrap_or_default());
    let owner = match &wanted {
        Some(found) => service::get(client, &found.service_id).await.ok(),
        None => service.clone(),
    };
    let latest = owner.as_ref().and_then(|owner| owner.deployment.as_ref());
    let remark = owner.as_ref().and_then(deployment::remark);
    let scaling = owner.as_ref().and_then(|owner| owner.scaling.as_ref());
    let (mut stories, mut troubled) = (Vec::new(), Vec::new());
    for (it, slot) in selected {
        let (steps, before) = (steps(it, hostname(it), &sample, &events), last_failure(it, slot));
        troubled.extend(explained_by_output(it, before).map(|source| (stories.len(), source)));
        stories.push(Story {
            id: it.id.clone(),
            stack: it.stack.clone(),
            name: container::name_of(&it.service_name, it.slot),
            summary: summary(it, node_status(it), policy, before) + &slowest(&steps),
            steps,
            last_output: Vec::new(),
            findings,
            cause: report.services.first().and_then(|service| service.cause.as_ref()),
            last_incident: report.services.first().and_then(|service| service.last_incident.as_ref()),
            deployment: latest,
            scaling,
        });
    }
    let outputs = troubled.into_iter().take(OUTPUTS_SHOWN);
    for (at, lines) in join_all(outputs.map(async |(at, source)| (at, logs::last_lines(client, source).await))).await {
        stories[at].last_output = lines;
    }
    service.iter().for_each(service::warn_of_mixed_images);
    owner.iter().for_each(|owner| output::warn_all(&owner.written_files));
    if output::print_structured(arguments.format.format, &stories)? {
        return Ok(());
    }
    report::print_causes(&report);
    if let Some(owner) = owner.as_ref().filter(|_| containers.iter().any(|container| container.silent_node.is_some())) {
        for lost in volume::losses(client, owner).await.unwrap_or_default() {
            say!("{}\n", output::printable(&format!("{}: wait for the node, or {}", lost.message, lost.next_step)));
        }
    }
    for remark in remark.iter().chain(&scaling.and_then(scaling::summary)) {
        let name = owner.as_ref().and_then(|owner| owner.spec.as_ref()).map_or("", |spec| &spec.name);
        say!("{name}: {}\n", output::printable(remark));
    }
    if stories.is_empty() {
        let is_global = spec.is_some_and(|spec| matches!(spec.mode, Some(v1::service_spec::Mode::Global(_))));
        let why = if is_global && remark.is_none() {
            ": no node meets its constraints, or those that do are drained"
        } else {
            ""
        };
        say!("{name} has no containers{why}");
    } else if let Some(service) = &service
        && let status = service.status.unwrap_or_default()
        && status.updated < status.ready
    {
        let old = status.ready - status.updated;
        say!("{old} of {} containers still run an earlier revision than {}\n", status.desired, service.revision);
    }
    for (i, story) in stories.iter().enumerate() {
        if i > 0 {
            say!("");
        }
        say!("{}  {}  {}", story.name, output::short(&story.id), output::printable(&story.summary));
        let header = ["", "AT", "STEP", "TOOK", "TYPICAL", "MESSAGE"];
        for line in output::render(header, story.steps.iter().map(row)) {
            say!("{line}");
        }
        if !story.last_output.is_empty() {
            say!("   last output:\n     {}", story.last_output.join("\n     "));
        }
    }
    if service.is_some() && listed.omitted > 0 {
        say!("\nand {} more that are pending", listed.omitted);
    }
    if let Some(latest) = latest.filter(|_| remark.is_none()) {
        say!("\nlatest deployment: {}", output::printable(&deployment::summary(latest)));
    }
    let has_cause = report.services.iter().any(|service| service.cause.is_some());
    if has_cause || !findings.is_empty() || !report.gaps.is_empty() {
        say!("");
        report::print_findings(&report);
    }
    report::print_incident(&report);
    Ok(())
}

/// Fetches the events of containers, by container ID. Where the leader no longer has them,
/// [`recorded`] stands in for them.
async fn events(client: &ClientArguments) -> Result<BTreeMap<String, Vec<v1::Event>>, Error> {
    let request = v1::StreamEventsRequest { event_types: vec!["container.".to_owned()], ..Default::default() };
    let mut stream = client.events().await?.stream_events(request).await?.into_inner();
    let mut events = BTreeMap::<_, Vec<v1::Event>>::new();
    while let Some(response) = stream.message().await? {
        let event = response.event.unwrap_or_default();
        events.entry(event.object_id.clone()).or_default().push(event);
    }
    Ok(events)
}

/// Returns the previous container in the slot, if it failed and this one has not ended.
fn last_failure<'a>(it: &v1::Container, all: impl IntoIterator<Item = &'a v1::Container>) -> Option<&'a v1::Container> {
    let created = |one: &v1::Container| one.created_at.map(|at| (at.seconds, at.nanos));
    let before = all.into_iter().filter(|other| {
        (other.slot, other.revision) == (it.slot, it.revision)
            && (it.slot != 0 || other.node_id == it.node_id)
            && created(other) < created(it)
    });
    let is_new = it.failures > 0 && !container::has_ended(it);
    before.filter(|_| is_new).max_by_key(|other| created(other))
}

/// Returns the container whose output may say what is wrong with `it`: itself, or the one that failed `before` it.
fn explained_by_output<'a>(it: &'a v1::Container, before: Option<&'a v1::Container>) -> Option<&'a v1::Container> {
    let is_troubled =
        container::has_failed(it) || it.next_try_at.is_some() || (container::runs(it) && !container::is_ready(it));
    before.or(is_troubled.then_some(it))
}

/// Summarizes the state of a container and its latest failure. `node` is the status of its node, `policy` the service's
/// restart policy, if known.
fn summary(
    it: &v1::Container,
    node: NodeStatus,
    policy: Option<v1::RestartPolicy>,
    last_failure: Option<&v1::Container>,
) -> String {
    let mut now = now(it, node);
    if container::has_failed(it) && policy.is_some_and(|policy| container::is_final(policy, it)) {
        now += "; its restart policy allows no further attempt";
    }
    let times = |count: u32| if count == 1 { "once".to_owned() } else { format!("{count} times in a row") };
    match last_failure {
        Some(last) => format!("{now}; failed {} before, last: {}", times(it.failures), container::failure(last)),
        None => now,
    }
}

/// Describes the current state of a container.
fn now(it: &v1::Container, node: NodeStatus) -> String {
    let status = container::status(it);
    let because = |what: &str, why: &str| if why.is_empty() { what.to_owned() } else { format!("{what}: {why}") };
    match node {
        NodeStatus::Down if !container::has_ended(it) => {
            return "is on a node that is down: its state is unknown".to_owned();
        }
        NodeStatus::Unspecified if !container::has_ended(it) => {
            return "is on a node that has sent no heartbeat since the leader changed".to_owned();
        }
        _ => {}
    }
    match it.desired_state() {
        ContainerState::Draining => return "gets no new connections, and is stopped soon".to_owned(),
        ContainerState::Removed if !container::has_ended(it) => return "is being stopped".to_owned(),
        _ => {}
    }
    let next = output::left(it.next_try_at.as_ref());
    let next = next.map_or(String::new(), |left| format!("; restarts in {}", warren_spec::coarse(left)));
    match status.state() {
        ContainerState::New | ContainerState::Assigned | ContainerState::Accepted => "waits for its node".to_owned(),
        ContainerState::Pending => because("is pending", &status.message),
        ContainerState::Preparing => because("is being prepared", &status.message),
        ContainerState::Starting => "is being started".to_owned(),
        ContainerState::Running => match (container::why_not_ready(it), status.health()) {
            (Some(why), _) => because("running, not ready", &why),
            (None, Health::Starting | Health::Unhealthy) => {
                because("running, not ready: its health check does not succeed", &status.health_message)
            }
            (None, _) if container::is_ready(it) => "is ready".to_owned(),
            (None, _) => "running, not ready yet".to_owned(),
        },
        ContainerState::Complete => format!("has completed{next}"),
        ContainerState::Shutdown | ContainerState::Removed => "was stopped".to_owned(),
        _ if it.failures > 0 => {
            format!("failed {} times in a row, last: {}{next}", it.failures + 1, container::failure(it))
        }
        _ => format!("failed: {}{next}", container::failure(it)),
    }
}

fn seconds(at: &pbjson_types::Timestamp) -> f64 {
    at.seconds as f64 + f64::from(at.nanos) / 1e9
}

/// Phases of a container in order, with their durations in nanoseconds: measured in the kernel if possible, else by the
/// agent. 0 is unknown.
fn phases(it: &v1::Container) -> [(&'static str, u64); 9] {
    let status = container::status(it);
    let (kernel, runtime) = (status.kernel.unwrap_or_default(), status.runtime.unwrap_or_default());
    let either = |kernel: u64, runtime: u64| if kernel == 0 { runtime } else { kernel };
    [
        ("pull image", runtime.pull_nanos),
        ("unpack image", runtime.unpack_nanos),
        ("volumes", runtime.volumes_nanos),
        ("network", runtime.network_nanos),
        ("create", either(kernel.create_nanos, runtime.create_nanos)),
        ("start process", either(kernel.start_nanos, runtime.start_nanos)),
        ("listen", either(kernel.ready_nanos, runtime.ready_nanos)),
        ("become healthy", runtime.healthy_nanos),
        ("stop", either(kernel.stop_nanos, runtime.stop_nanos)),
    ]
}

fn median(mut values: Vec<u64>) -> Option<u64> {
    values.sort_unstable();
    values.get(values.len() / 2).copied()
}

/// Returns when an event happened and its message, from the container's own record. `None` if the record does not
/// contain the event.
fn recorded(it: &v1::Container, kind: &str, hostname: &str) -> Option<(Option<f64>, String)> {
    let status = container::status(it);
    let [started, finished, changed] =
        [&status.started_at, &status.finished_at, &status.changed_at].map(|at| at.as_ref().map(seconds));
    let ended_as = |state| (status.state() == state).then(|| (finished.or(changed), String::new()));
    match kind {
        "container.assigned" if !hostname.is_empty() => Some((None, format!("to {hostname}"))),
        "container.started" => started.map(|at| (Some(at), String::new())),
        "container.ready" => {
            let kernel = status.kernel.unwrap_or_default().ready_nanos;
            let runtime = status.runtime.unwrap_or_default();
            let after = [kernel, runtime.ready_nanos, runtime.healthy_nanos].into_iter().max().unwrap_or_default();
            let is_unproven =
                runtime.healthy_nanos == 0 && matches!(status.health(), Health::Starting | Health::Unhealthy);
            let was_ready = !is_unproven && (after > 0 || (status.readiness.is_some() && container::is_ready(it)));
            started.filter(|_| was_ready).map(|at| (Some(at + after as f64 / 1e9), String::new()))
        }
        "container.completed" => ended_as(ContainerState::Complete),
        "container.stopped" => ended_as(ContainerState::Shutdown),
        "container.rejected" => ended_as(ContainerState::Rejected).map(|(at, _)| (at, container::failure(it))),
        "container.failed" => ended_as(ContainerState::Failed).map(|(at, _)| (at, container::failure(it))),
        _ => None,
    }
}

fn steps(
    it: &v1::Container,
    hostname: &str,
    all: &[v1::Container],
    events: &BTreeMap<String, Vec<v1::Event>>,
) -> Vec<Step> {
    let created = it.created_at.as_ref().map(seconds).unwrap_or_default();
    let happened = |kind: &str, what| {
        let of_kind = events.get(&it.id).into_iter().flatten().filter(|event| event.r#type == kind);
        let mut occurrences: Vec<_> =
            of_kind.map(|event| (event.at.as_ref().map(seconds), event.message.clone())).collect();
        if occurrences.is_empty() {
            occurrences.extend(recorded(it, kind, hostname));
        }
        let step = move |(at, message): (Option<f64>, String)| Step {
            what,
            at_seconds: at.map(|at| (at - created).max(0.0)),
            message,
            ..Step::default()
        };
        occurrences.into_iter().map(step)
    };
    let phases = phases(it);
    let done = phases.iter().enumerate().filter(|(_, (_, nanos))| *nanos > 0).map(|(i, (what, nanos))| {
        let others = all.iter().filter(|other| other.id != it.id).map(|other| self::phases(other)[i].1);
        Step {
            what,
            took_seconds: Some(*nanos as f64 / 1e9),
            usually_seconds: median(others.filter(|nanos| *nanos > 0).collect()).map(|nanos| nanos as f64 / 1e9),
            ..Step::default()
        }
    });
    let (ending, starting): (Vec<_>, Vec<_>) = done.partition(|step| step.what == "stop");
    let mut steps = vec![Step {
        what: "created",
        at_seconds: Some(0.0),
        message: format!("revision {}", it.revision),
        ..Step::default()
    }];
    steps.extend(happened("container.pending", "no node"));
    steps.extend(happened("container.assigned", "scheduled"));
    steps.extend(starting);
    let mut running: Vec<_> = [
        ("container.started", "running"),
        ("container.restarted", "restarted"),
        ("container.ready", "ready"),
        ("container.not_ready", "not ready"),
        ("container.draining", "draining"),
    ]
    .into_iter()
    .flat_map(|(kind, what)| happened(kind, what))
    .collect();
    // Some events occur repeatedly. The sort is stable: simultaneous events stay in this order.
    running.sort_by(|a, b| a.at_seconds.partial_cmp(&b.at_seconds).unwrap_or(std::cmp::Ordering::Equal));
    steps.extend(running);
    steps.extend(ending);
    for (kind, what) in [
        ("container.completed", "completed"),
        ("container.stopped", "stopped"),
        ("container.failed", "failed"),
        ("container.rejected", "rejected"),
    ] {
        steps.extend(happened(kind, what));
    }
    steps
}

/// Formats a duration in seconds.
fn shown(seconds: f64) -> String {
    if seconds < 1.0 { format!("{:.1} ms", seconds * 1e3) } else { format!("{seconds:.2} s") }
}

impl Step {
    /// Returns by how many seconds the step took longer than is typical for the service, if that is worth a remark.
    fn excess(&self) -> Option<f64> {
        let (took, usually) = self.took_seconds.zip(self.usually_seconds)?;
        (took > usually * SLOW && took - usually > SLOW_THRESHOLD.as_secs_f64()).then_some(took - usually)
    }
}

/// Describes the step that took longest in comparison to the service's other containers; empty if none was slow.
fn slowest(steps: &[Step]) -> String {
    let slow = steps.iter().filter_map(|step| Some((step.excess()?, step)));
    let worst = slow.max_by(|(a, _), (b, _)| a.total_cmp(b)).map(|(_, step)| step);
    worst.map_or(String::new(), |step| {
        let (took, usually) = (step.took_seconds.unwrap_or_default(), step.usually_seconds.unwrap_or_default());
        format!("; slowest step: {} took {}, typically {}", step.what, shown(took), shown(usually))
    })
}

fn row(step: &Step) -> [String; 6] {
    let shown = |seconds: Option<f64>| seconds.map_or(String::new(), shown);
    let at = step.at_seconds.map_or(String::new(), |at| format!("+{at:.2} s"));
    let message = if step.excess().is_some() { "slower than usual".to_owned() } else { step.message.clone() };
    [String::new(), at, step.what.to_owned(), shown(step.took_seconds), shown(step.usually_seconds), message]
}

#[cfg(test)]
mod tests;
