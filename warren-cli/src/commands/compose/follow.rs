//! `warren compose follow`: keeps a stack at the head of a Git branch (ADR 78).
//!
//! Each round reads the stack's *source* (the commit that it is at), fetches the branch, and decides on a [`Course`]. The
//! apply succeeds only if the source is still what was read. So a follower with an older commit overwrites no newer one, and
//! none repeats a commit that has just been rolled back. A follower itself remembers nothing that matters.

mod checkout;
mod course;
mod remote;

use std::{env, path::PathBuf, time::Duration};

use clap::Args;
use tonic::{Code, Status};
use warren_compose_file::Project;
use warren_manifest::parse;
use warren_masking::{Mask, secrets_in_env};
use warren_proto::v1::{self, PlanAction};
use warren_spec::Stack;

use self::{checkout::Checkout, course::Course, remote::GitRemote};
use super::{
    origin::{self, Effect, OriginArguments},
    pipeline::{BuildPolicy, ImageOptions, Pipeline, PullOverride},
    project::ProjectArguments,
    request::{ProjectRequest, Scope},
};
use crate::{
    client::ClientArguments,
    content::build::BuildArguments,
    error::Error,
    objects::{ingress, job, request_id, service, stack},
    output::{self, plan, printable, say},
    waiting::{self, WaitArguments},
};

/// The most bytes of an error that are stored with a commit.
const MAX_ERROR: usize = 2000;

/// The number of failed fetches in a row that are a problem of the stack.
const FAILED_FETCHES: u32 = 3;

/// A service that has left the branch is removed. Its volumes stay.
const SCOPE: Scope<'_> = Scope { remove_orphans: true, only: &[], only_creates: false };

#[derive(Args, Debug)]
#[command(mut_arg("wait", |wait| wait.requires("once")))]
pub(super) struct Arguments {
    /// Repository, as for `git clone`. Paths in the project options are relative to its top.
    url: String,
    /// Branch to follow [default: the repository's default branch]
    #[arg(long, value_name = "NAME")]
    branch: Option<String>,
    /// File with an access token for HTTPS [default: Git's own credentials]
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Time between two checks.
    #[arg(long, default_value = "30s", value_parser = interval, value_name = "DURATION")]
    every: Duration,
    /// Check once and exit; fails if the commit is invalid or was rolled back.
    #[arg(long)]
    once: bool,
    /// Deploy even if the commit has failed before, or the stack is from another branch or directory.
    #[arg(long, requires = "once")]
    force: bool,
    #[command(flatten)]
    builder: BuildArguments,
    #[command(flatten)]
    wait: WaitArguments,
}

fn interval(text: &str) -> Result<Duration, String> {
    match parse::std_duration(text)? {
        every if every < Duration::from_secs(1) => Err("must be at least 1s".to_owned()),
        every => Ok(every),
    }
}

struct BranchFollower<'a> {
    arguments: &'a Arguments,
    project: &'a ProjectArguments,
    client: ClientArguments,
    checkout: Checkout,
    /// The last commit that has failed while its stack had no source. Until a follower has deployed to a stack, that may
    /// be another project's, or not exist.
    unrecorded: Option<v1::StackSource>,
    failed_fetches: u32,
    /// Set in the first round of a service. Whoever has restarted that may have changed its variables.
    retries_invalid: bool,
}

/// How a round has ended.
enum Outcome {
    /// With the client for its stack.
    Deployed(v1::Commit, ClientArguments, v1::Plan),
    /// With the client for the stack, and the sentence that says so.
    NothingToDo(ClientArguments, String),
}

/// Why a commit was not deployed.
struct Obstacle {
    error: Error,
    /// Whether the same commit may succeed later: a pipeline may still be building its image, or Docker be starting.
    may_pass: bool,
}

pub(super) async fn run(
    project: &ProjectArguments,
    arguments: &Arguments,
    client: &ClientArguments,
) -> Result<(), Error> {
    let remote = GitRemote::new(&arguments.url, arguments.token_file.clone())?;
    let stack = named_stack(project, client).map(|stack| stack.to_string());
    let checkout = Checkout::new(remote, arguments.branch.clone(), project.relative_directory(), stack)?;
    let (client, retries_invalid) = (client.clone(), !arguments.once);
    let mut follower =
        BranchFollower { arguments, project, client, checkout, unrecorded: None, failed_fetches: 0, retries_invalid };
    if arguments.once {
        return match follower.round().await? {
            Outcome::Deployed(_, client, plan) => waiting::planned(&client, &plan, arguments.wait).await,
            Outcome::NothingToDo(client, why) => {
                say!("{}", printable(&why));
                wait_for_stack(&client, arguments.wait).await
            }
        };
    }

    let _exclusive = follower.checkout.claim().await?;
    let mut last_said = String::new();
    loop {
        // It does not wait for rollouts: the manager judges them, and the next commit may be their fix.
        let outcome = follower.round().await;
        let line = match &outcome {
            Ok(Outcome::Deployed(commit, client, _)) => up_to_date(&client.stack(), commit),
            Ok(Outcome::NothingToDo(_, why)) => why.clone(),
            Err(error) => error.to_string(),
        };
        match outcome {
            _ if line == last_said => {}
            Ok(Outcome::Deployed(..)) => {}
            Ok(Outcome::NothingToDo(..)) => say!("{}", printable(&line)),
            Err(_) => eprintln!("error: {}", output::printable_lines(&line)),
        }
        last_said = line;
        tokio::time::sleep(arguments.every).await;
    }
}

/// With `--wait`, waits for all services, jobs and certificates. That a stack has a commit does not mean that the commit works.
async fn wait_for_stack(client: &ClientArguments, wait: WaitArguments) -> Result<(), Error> {
    if !wait.wait {
        return Ok(());
    }
    let mut services = service::list(client).await?;
    services.extend(waiting::fetch(client, job::list(client).await?.iter().map(|job| job.id.as_str())).await?);
    let ingresses = Vec::from_iter(ingress::list(client).await?.into_iter().map(|ingress| ingress.id));
    waiting::serving(client, services, &ingresses, wait).await
}

/// Returns the stack, if the options name it.
fn named_stack(project: &ProjectArguments, client: &ClientArguments) -> Option<Stack> {
    client.given_stack().cloned().or_else(|| project.project_name.as_deref().map(warren_compose::stack_name))
}

fn up_to_date(stack: &Stack, commit: &v1::Commit) -> String {
    format!("stack {stack} is at {commit}")
}

/// Returns the error for a source whose commit has failed.
fn failed(source: &v1::StackSource) -> Error {
    let commit = source.commit.clone().unwrap_or_default();
    let next = match (source.will_retry, source.rollback.is_empty()) {
        (true, _) => "",
        (false, true) => "; it is not tried again, except with --once --force or after a restart",
        (false, false) => "; it is not tried again, except with --once --force",
    };
    Error::Follow(format!("{commit} {}{next}", source.failure().unwrap_or_default()))
}

impl BranchFollower<'_> {
    async fn round(&mut self) -> Result<Outcome, Error> {
        let _turn = self.checkout.lock().await?;
        // The sources first: the commit that is fetched afterwards is at least as new.
        let mut stacks = stack::list(&self.client).await?;
        let head = self.fetch(&mut stacks).await?;
        let project = self.project.load_in(self.checkout.directory());
        let project = project.and_then(|project| self.check_name(project, &head, &stacks));

        let stack = self.stack_of(project.as_ref().ok(), &head, &stacks);
        let existing = stacks.iter().find(|listed| stack.as_ref().is_some_and(|stack| listed.name == stack.as_str()));
        let expected = existing.and_then(|listed| listed.source.clone());
        let known = expected.as_ref().or(self.unrecorded.as_ref());
        let retries = std::mem::take(&mut self.retries_invalid) && known.is_some_and(|known| known.rollback.is_empty());
        let course = match Course::toward(&head, known) {
            Course::Hold if retries => Course::Deploy,
            _ if self.arguments.force => Course::Deploy,
            course => course,
        };
        let client = self.client.in_stack(stack.unwrap_or_default());
        match (course, known) {
            (Course::Hold, Some(known)) => return Err(failed(known)),
            (Course::StandBy, Some(known)) => {
                let at = up_to_date(&client.stack(), &head.commit.unwrap_or_default());
                return Ok(Outcome::NothingToDo(client, format!("{at}, which {} has deployed", known.follower)));
            }
            (Course::Refuse, Some(v1::StackSource { branch: Some(branch), .. })) => {
                let why = format!("stack {} follows {branch}", client.stack());
                return Err(Error::Follow(format!("{why}: use `-p NAME` for another stack, or --once --force")));
            }
            _ => {}
        }

        let change = v1::SourceChange { expected, source: Some(head) };
        let attempt = match project {
            Ok(project) => self.deploy(project, &change, course).await,
            Err(error) => Err(error.into()),
        };
        match attempt {
            Err(obstacle) if obstacle.is_about_commit(course) => {
                let source = self.source_after(obstacle, &change);
                match change.expected {
                    // Followers that retry one commit would otherwise take turns at writing their errors.
                    Some(known) if is_retried_by_another(&known, &source) => {}
                    Some(expected) => record(&client, expected, &source).await?,
                    None => self.unrecorded = Some(source.clone()),
                }
                Err(failed(&source))
            }
            outcome => outcome.map_err(|obstacle| obstacle.error),
        }
    }

    /// Fetches the branch. Whether that keeps failing is stored in the sources that this follower has set.
    async fn fetch(&mut self, stacks: &mut [v1::Stack]) -> Result<v1::StackSource, Error> {
        let fetched = self.checkout.update().await;
        self.failed_fetches = if fetched.is_ok() { 0 } else { self.failed_fetches.saturating_add(1) };
        let fetch_error = fetched.as_ref().err().map(|error| self.describe(error)).unwrap_or_default();
        for v1::Stack { name, source, .. } in stacks {
            let Some(known) = source.as_mut().filter(|known| known.fetch_error.is_empty() == fetched.is_err()) else {
                continue;
            };
            if known.follower == self.checkout.follower() && (fetched.is_ok() || self.failed_fetches >= FAILED_FETCHES)
            {
                let next = v1::StackSource { fetch_error: fetch_error.clone(), ..known.clone() };
                record(&self.client.in_stack(name.parse().unwrap_or_default()), known.clone(), &next).await?;
                *known = next;
            }
        }
        fetched
    }

    /// Refuses a project that a commit has renamed: it would become a second stack, with empty volumes.
    fn check_name(&self, project: Project, head: &v1::StackSource, stacks: &[v1::Stack]) -> Result<Project, Error> {
        let is_own = |stack: &&v1::Stack| stack.source.as_ref().is_some_and(|source| source.follower == head.follower);
        let own = Vec::from_iter(stacks.iter().filter(is_own).map(|stack| stack.name.as_str()));
        let is_chosen = self.arguments.force || named_stack(self.project, &self.client).is_some();
        match own.first() {
            Some(old) if !is_chosen && !own.contains(&warren_compose::stack_name(&project.name).as_str()) => {
                Err(Error::Usage(format!(
                    "it renames project {old} to {}, which would start with empty volumes: follow with `-p {old}` to keep the \
                     stack, or use --once --force for a new one",
                    project.name
                )))
            }
            _ => Ok(project),
        }
    }

    /// Returns the stack of a project. If that cannot be read, it is the stack that has followed the branch so far.
    fn stack_of(&self, project: Option<&Project>, head: &v1::StackSource, stacks: &[v1::Stack]) -> Option<Stack> {
        let by_branch = || {
            let sources = stacks.iter().filter_map(|stack| Some((&stack.name, stack.source.as_ref()?)));
            let candidates = Vec::from_iter(sources.filter(|(_, source)| source.branch == head.branch));
            match candidates[..] {
                [(only, _)] => only.parse().ok(),
                _ => candidates.iter().find(|(_, source)| source.follower == head.follower)?.0.parse().ok(),
            }
        };
        let by_name = || Some(warren_compose::stack_name(&project?.name));
        named_stack(self.project, &self.client).or_else(by_name).or_else(by_branch)
    }

    async fn deploy(
        &self,
        mut project: Project,
        change: &v1::SourceChange,
        course: Course,
    ) -> Result<Outcome, Obstacle> {
        project.select(&[], true).map_err(Error::from)?;
        if project.services().next().is_none() {
            return Err(Error::Usage(format!("project {} has no active service", project.name)).into());
        }
        let builder = &self.arguments.builder;
        let images = match course {
            // A build that is not reproducible would deploy one commit again and again.
            Course::Repair => ImageOptions { builder, policy: BuildPolicy::Keep, pull: Some(PullOverride::Missing) },
            _ => ImageOptions { builder, policy: BuildPolicy::IfPossible, pull: None },
        };
        let mut pipeline = Pipeline::start(project, &self.client, images, SCOPE).await?;
        if change.expected.is_none() || self.arguments.force {
            pipeline.origin = self.new_origin(&pipeline)?;
        }

        let commit = change.source.as_ref().and_then(|source| source.commit.clone()).unwrap_or_default();
        let stack = pipeline.client.stack();
        let missing = pipeline.facts.images.values().map(|image| image.unavailable.clone()).find(|why| !why.is_empty());
        if let (Course::Repair, Some(why)) = (course, &missing) {
            // Without what its images declare, the project would seem to have changed.
            return Err(Error::Follow(format!("cannot compare stack {stack} with {commit}: {why}")).into());
        }
        if pipeline.has_images() {
            pipeline.builder().await.map_err(|error| Obstacle { error, may_pass: true })?;
        }

        match apply(&mut pipeline, &commit, change, course).await {
            Ok(Some(plan)) => Ok(Outcome::Deployed(commit, pipeline.client, plan)),
            Ok(None) => Ok(Outcome::NothingToDo(pipeline.client, up_to_date(&stack, &commit))),
            // A build that has failed is never repeated.
            Err(error @ Error::Builder(_)) => Err(error.into()),
            Err(error) => {
                // An admin may grant what is missing.
                let is_denied = matches!(&error, Error::Refused(status) if status.code() == Code::PermissionDenied);
                Err(Obstacle { error, may_pass: is_denied || missing.is_some() })
            }
        }
    }

    /// Returns the origin to record when a stack begins to follow. Fails if the stack is that of an unrelated project.
    fn new_origin(&self, Pipeline { project, deployed, .. }: &Pipeline<'_>) -> Result<Option<v1::StackOrigin>, Error> {
        match &deployed.origin {
            Some(other) if !self.arguments.force && origin::is_foreign(project, deployed) => {
                Err(Error::Follow(format!(
                    "project {} was deployed from {}: use `-p NAME` for a separate project, or --once --force to take it over",
                    project.name, other.description
                )))
            }
            _ => OriginArguments::AGREED.check(project, deployed, Effect::KeepsData),
        }
    }

    /// Returns the source that records an obstacle.
    fn source_after(&self, obstacle: Obstacle, change: &v1::SourceChange) -> v1::StackSource {
        let error = self.describe(&obstacle.error);
        v1::StackSource { error, will_retry: obstacle.may_pass, ..change.source.clone().unwrap_or_default() }
    }

    /// Words an error for viewers and notifiers. It may quote a variable.
    fn describe(&self, error: &Error) -> String {
        let text = error.to_string().replace(&format!("{}/", self.checkout.directory().display()), "");
        let variables =
            env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        let mut text = Mask::new(secrets_in_env(variables)).apply_to_str(&text);
        text.truncate(text.floor_char_boundary(MAX_ERROR));
        text
    }
}

/// Builds, pushes and applies a project, and prints what that changes. Returns `None` if a repair finds nothing to do.
async fn apply(
    pipeline: &mut Pipeline<'_>,
    commit: &v1::Commit,
    change: &v1::SourceChange,
    course: Course,
) -> Result<Option<v1::Plan>, Error> {
    let send = async |pipeline: &Pipeline<'_>, request: &ProjectRequest, dry_run: bool| {
        // A job that has failed runs again for a new commit, and not in each round.
        let start_ended = course == Course::Deploy;
        let mut proto = v1::ApplyRequest { dry_run, start_ended, source: Some(change.clone()), ..request.to_proto() };
        // Only a new commit resolves tags, and not those that the leader follows: it knows which digests have failed.
        let is_followed = |name: &String| request.services().any(|it| it.name == *name && it.follow_image.is_some());
        proto.resolve_images.retain(|name| course == Course::Deploy && !is_followed(name));
        let plan = pipeline.apply(request, proto).await?;
        Ok::<_, Error>(request.explain(plan))
    };

    // What can be refused is refused before anything is built.
    let request = ProjectRequest::new(pipeline.translate(), &pipeline.project, &pipeline.deployed, SCOPE)?;
    let expected = send(pipeline, &request, true).await?;
    let stack = pipeline.client.stack();
    match course {
        Course::Repair if !expected.objects.iter().any(is_change) => return Ok(None),
        Course::Repair => say!("{}", printable(&format!("stack {stack} differs from {commit}; restoring it"))),
        _ => say!("{}", printable(&format!("deploying {commit} to stack {stack}"))),
    }
    pipeline.project.warnings.iter().for_each(|warning| output::warn(&warning.to_string()));

    pipeline.build().await?;
    let translation = pipeline.translate();
    // Only now: a commit that waits for an image would otherwise warn in each round.
    pipeline.warn(&translation);
    let request = ProjectRequest::new(translation, &pipeline.project, &pipeline.deployed, SCOPE)?;
    pipeline.push_files(&request).await?;
    waiting::containers::none_starting(&pipeline.client).await?;
    let applied = send(pipeline, &request, false).await?;
    for object in applied.objects.iter().filter(|object| is_change(object)) {
        output::warn_all(&object.warnings);
        for line in plan::lines(object, false).into_iter().chain(plan::details(object)) {
            say!("  {}", printable(&line));
        }
    }
    if !applied.objects.iter().any(is_change) {
        say!("  it changes nothing");
    }
    Ok(Some(applied))
}

fn is_change(object: &v1::PlannedObject) -> bool {
    matches!(object.action(), PlanAction::Create | PlanAction::Update | PlanAction::Delete)
}

fn is_retried_by_another(known: &v1::StackSource, own: &v1::StackSource) -> bool {
    known.will_retry && own.will_retry && known.commit == own.commit && known.follower != own.follower
}

/// Records what makes a problem of a stack: a commit that cannot be deployed, or a branch that cannot be fetched.
async fn record(client: &ClientArguments, known: v1::StackSource, source: &v1::StackSource) -> Result<(), Error> {
    let source = Some(v1::SourceChange { expected: Some(known), source: Some(source.clone()) });
    let stack = client.stack().to_proto();
    client
        .stacks()
        .await?
        .apply(v1::ApplyRequest { stack, source, request_id: request_id(), ..Default::default() })
        .await?;
    Ok(())
}

impl From<Error> for Obstacle {
    fn from(error: Error) -> Self {
        Self { error, may_pass: false }
    }
}

impl Obstacle {
    /// Whether it is recorded with the commit. Faults of the network, and another follower's turn, are only logged.
    fn is_about_commit(&self, course: Course) -> bool {
        if course == Course::Repair {
            // The commit has been deployed, so it is valid. Only a failed build is worth stopping for.
            return matches!(self.error, Error::Builder(_)) && !self.may_pass;
        }
        let is_refusal = |status: &Status| {
            use Code::{AlreadyExists, FailedPrecondition, InvalidArgument, PermissionDenied};
            matches!(status.code(), AlreadyExists | FailedPrecondition | InvalidArgument | PermissionDenied)
        };
        match &self.error {
            Error::Usage(_) | Error::Builder(_) | Error::Image(_) | Error::NoLocalImage(_) => true,
            Error::Refused(status) => is_refusal(status),
            _ => false,
        }
    }
}
