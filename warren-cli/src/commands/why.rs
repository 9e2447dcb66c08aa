//! `warren why`: explains why a service fails, from its cause, the timelines of its containers, and its findings.

mod answer;
mod report;
mod state;
mod timeline;

use std::collections::BTreeMap;

use clap::Args;
use futures::{FutureExt as _, future::join_all};
use serde::Serialize;
use tonic::Code;
use warren_findings::text::Detail;
use warren_proto::{
    details::Missing,
    v1::{self, NodeStatus},
};
use warren_spec::Stack;

use self::{state::Condition, timeline::Step};
use crate::{
    client::ClientArguments,
    error::Error,
    objects::{container, node, service, stack, volume},
    options::complete,
    output::{self, Format, FormatArguments},
    views::logs,
};

#[derive(Args, Debug)]
pub(crate) struct Arguments {
    /// Service or container: name, ID or unique ID prefix [default: the findings of all services of the stack]
    #[arg(value_name = "SERVICE|CONTAINER", add = complete::services())]
    name: Option<String>,
    /// Also show the timelines of ready containers, and the findings and incidents that are over.
    #[arg(long, conflicts_with = "evidence")]
    all: bool,
    /// Show only what the last minutes of measurements say about the service; in JSON and YAML, with its rates.
    #[arg(long)]
    findings: bool,
    /// Print the measurements that causes are derived from, as JSON for a bug report.
    #[arg(long, conflicts_with_all = ["findings", "format"])]
    evidence: bool,
    #[command(flatten)]
    format: FormatArguments,
}

/// Number of containers from which typical durations are taken.
const SAMPLE: usize = 50;
/// Number of pending containers that are explained to people. JSON and YAML have all.
const PENDING_SHOWN: u32 = 10;
/// Number of containers whose last output is fetched.
const OUTPUTS_SHOWN: usize = 10;

/// What a name on the command line refers to.
enum Subject {
    Service(Box<v1::Service>),
    Container(Box<v1::Container>),
}

/// What the manager knows about a [`Subject`].
struct Facts {
    /// The container that was asked for; `None` if a service was.
    container: Option<v1::Container>,
    /// The service that was asked for, or that of the container if it still exists.
    service: Option<v1::Service>,
    /// The containers of the service.
    listed: v1::ListContainersResponse,
    /// By container ID.
    events: BTreeMap<String, Vec<v1::Event>>,
    nodes: Vec<v1::Node>,
    report: v1::GetFindingsResponse,
}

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
    #[serde(skip)]
    condition: Condition,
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

pub(crate) async fn run(arguments: Arguments, client: &ClientArguments) -> Result<(), Error> {
    let format = arguments.format.format;
    let all_or = |default: Detail| if arguments.all { Detail::All } else { default };
    let request = v1::GetFindingsRequest {
        all_kinds: true,
        with_log_lines: !arguments.evidence,
        with_evidence: arguments.evidence,
        ..Default::default()
    };
    let Some(name) = &arguments.name else {
        let request = v1::GetFindingsRequest { stack: client.stack().to_proto(), ..request };
        return report::show(client, request, format, all_or(Detail::Ongoing)).await;
    };
    let subject = Subject::find(client, name).await?;
    // From here on, references are complete IDs, which need no stack.
    let client = &client.in_stack(Stack::DEFAULT);
    let request = v1::GetFindingsRequest { service: subject.service_id().to_owned(), ..request };
    if arguments.findings || arguments.evidence {
        return report::show(client, request, format, all_or(Detail::Ongoing)).await;
    }

    let facts = Facts::fetch(client, subject, request, format).await?;
    let stories = facts.stories(client).await;
    if let Some(service) = facts.named_service() {
        service::warn_of_mixed_images(service);
    }
    if let Some(service) = &facts.service {
        output::warn_all(&service.written_files);
    }
    if !output::print_structured(format, &stories)? {
        let losses = facts.losses(client).await;
        let mut paragraphs = answer::paragraphs(name, &facts, &stories, &losses, all_or(Detail::Answer));
        paragraphs.extend(facts.followed_branch(client).await);
        report::print(&paragraphs);
    }
    Ok(())
}

// === impl Subject ===

impl Subject {
    /// Looks up a service, or else a container.
    async fn find(client: &ClientArguments, name: &str) -> Result<Self, Error> {
        match service::get(client, name).await {
            Err(error) if is_unknown(&error) => {}
            found => return Ok(Self::Service(Box::new(found?))),
        }
        match container::get(client, name.to_owned()).await {
            Err(error) if is_unknown(&error) => {
                let missing = Missing { kind: "service or container".to_owned(), name: client.qualify(name) };
                Err(missing.status(&format!("there is no {} {:?}", missing.kind, missing.name)).into())
            }
            found => Ok(Self::Container(Box::new(found?))),
        }
    }

    fn service_id(&self) -> &str {
        match self {
            Self::Service(service) => &service.id,
            Self::Container(container) => &container.service_id,
        }
    }
}

// === impl Facts ===

impl Facts {
    /// Fetches the facts. If only the findings are missing, it warns and goes on without them.
    async fn fetch(
        client: &ClientArguments,
        subject: Subject,
        request: v1::GetFindingsRequest,
        format: Format,
    ) -> Result<Self, Error> {
        let is_limited = matches!(subject, Subject::Container(_)) || matches!(format, Format::Table);
        let max_pending = is_limited.then_some(PENDING_SHOWN);
        let listed = container::list_some(client, subject.service_id().to_owned(), String::new(), max_pending);
        let report = crate::views::stats::findings(client, request);
        let (listed, events, nodes, report) =
            tokio::try_join!(listed, events(client), node::list(client), report.map(Ok))?;
        let report = report.unwrap_or_else(|error| {
            // A container outlives its service for a moment.
            if !is_unknown(&error) {
                output::warn(&format!("findings are missing: {error}"));
            }
            v1::GetFindingsResponse::default()
        });
        let (service, container) = match subject {
            Subject::Service(found) => (Some(*found), None),
            Subject::Container(found) => {
                let owner = service::get(client, &found.service_id).await.ok();
                (owner, Some(*found))
            }
        };
        Ok(Self { container, service, listed, events, nodes, report })
    }

    /// Returns the service, if it was asked for rather than one of its containers.
    fn named_service(&self) -> Option<&v1::Service> {
        if self.container.is_some() { None } else { self.service.as_ref() }
    }

    /// Returns the story of the container that was asked for, or of the newest container of each slot. Fetches the
    /// last output of those in trouble.
    async fn stories(&self, client: &ClientArguments) -> Vec<Story<'_>> {
        let containers = &self.listed.containers;
        // Each container to explain, with the history of its slot.
        let selected: Vec<(&v1::Container, Vec<&v1::Container>)> = match &self.container {
            Some(found) => vec![(found, containers.iter().collect())],
            None => container::slots(containers).into_values().filter_map(|slot| Some((*slot.last()?, slot))).collect(),
        };
        let sample: Vec<_> = containers.iter().filter(|it| !it.node_id.is_empty()).take(SAMPLE).cloned().collect();

        let mut stories = Vec::new();
        let mut troubled = Vec::new();
        for (it, slot) in selected {
            let before = state::last_failure(it, slot);
            troubled.extend(state::explained_by_output(it, before).map(|source| (stories.len(), source)));
            stories.push(self.story(it, before, &sample));
        }
        let outputs = troubled.into_iter().take(OUTPUTS_SHOWN);
        let outputs = outputs.map(async |(at, source)| (at, logs::last_lines(client, source).await));
        for (at, lines) in join_all(outputs).await {
            stories[at].last_output = lines;
        }
        stories
    }

    /// Returns a container's story without its output. `before` is the failed container that it replaces, and `sample`
    /// has the containers from which typical durations are taken.
    fn story(&self, it: &v1::Container, before: Option<&v1::Container>, sample: &[v1::Container]) -> Story<'_> {
        let node = self.nodes.iter().find(|node| node.id == it.node_id);
        let node_status = node.map_or(NodeStatus::Ready, v1::Node::status);
        let hostname = node.and_then(|node| node.description.as_ref()).map_or("", |description| &description.hostname);
        let spec = self.named_service().and_then(|service| service.spec.as_ref());
        let policy = spec.map(|spec| spec.restart.unwrap_or_default());
        let measured = self.report.services.first();
        let steps = timeline::steps(it, hostname, sample, &self.events);
        Story {
            id: it.id.clone(),
            stack: it.stack.clone(),
            name: container::name_of(&it.service_name, it.slot),
            summary: state::summary(it, node_status, policy, before) + &timeline::slowest(&steps),
            condition: state::condition(it, node_status),
            steps,
            last_output: Vec::new(),
            findings: measured.map(|service| service.findings.as_slice()).unwrap_or_default(),
            cause: measured.and_then(|service| service.cause.as_ref()),
            last_incident: measured.and_then(|service| service.last_incident.as_ref()),
            deployment: self.service.as_ref().and_then(|service| service.deployment.as_ref()),
            scaling: self.service.as_ref().and_then(|service| service.scaling.as_ref()),
        }
    }

    /// Fetches the problems of the service's volumes that are on silent nodes.
    async fn losses(&self, client: &ClientArguments) -> Vec<v1::Problem> {
        let has_silent_node = self.listed.containers.iter().any(|container| container.silent_node.is_some());
        match &self.service {
            Some(service) if has_silent_node => volume::losses(client, service).await.unwrap_or_default(),
            _ => Vec::new(),
        }
    }

    /// Returns a paragraph with the commit of the service's stack, if that follows a branch.
    async fn followed_branch(&self, client: &ClientArguments) -> Option<Vec<String>> {
        let name = crate::client::stack_of(&self.service.as_ref()?.stack);
        let source = stack::get(&client.in_stack(name.clone())).await.ok()?.source?;
        Some(answer::sentence(&format!("stack {name} follows {}", stack::following(&source))))
    }
}

fn is_unknown(error: &Error) -> bool {
    matches!(error, Error::Refused(status) if status.code() == Code::NotFound)
}

/// Fetches the events of containers, by container ID. Where the leader no longer has them, the timeline falls back
/// on the container's own record.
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

#[cfg(test)]
mod tests;
