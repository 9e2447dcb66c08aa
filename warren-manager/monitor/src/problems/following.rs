//! Problems of what is deployed with nobody at a terminal: followed branches and tags (ADR 78).

use warren_manager_state::{Service, State};
use warren_proto::v1::{Problem, Severity, StackSource};
use warren_spec::Stack;

use super::{kind::ProblemKind, problem::ProblemSubject};
use crate::inputs::Scope;

pub(super) fn problems(
    state: &State,
    scope: &dyn Scope,
    tag_obstacle: &dyn Fn(&Service) -> Option<String>,
) -> Vec<Problem> {
    // Whoever has applied other files since has dealt with the commit.
    let sources = state.stack_sources().filter(|(stack, source)| scope.includes(stack) && !source.overridden);
    let mut problems = Vec::from_iter(sources.filter_map(|(stack, source)| failed_commit(stack, source)));

    for (stack, source) in
        state.stack_sources().filter(|(stack, it)| scope.includes(stack) && !it.fetch_error.is_empty())
    {
        let branch = source.branch.as_ref().map_or("", |branch| &branch.name);
        let subject = ProblemSubject::new("branch", stack, branch)
            .advise("check the Git server, and the follower's key or token");
        let message = format!("stack {stack} does not follow its branch: {}", source.fetch_error);
        problems.push(subject.has(ProblemKind::BranchNotFollowed, Severity::Warning, message));
    }

    for service in state.services().filter(|it| it.spec.follow_image.is_some() && scope.includes(&it.stack)) {
        let Some(why) = tag_obstacle(service) else { continue };
        let message = format!("{} does not follow its image: {why}", service.qualified_name());
        let subject = ProblemSubject::service(service).advise("push a new image, or check the registry and its login");
        problems.push(subject.has(ProblemKind::ImageNotFollowed, Severity::Warning, message));
    }
    problems
}

fn failed_commit(stack: &Stack, source: &StackSource) -> Option<Problem> {
    let failure = source.failure()?;
    let commit = source.commit.as_ref()?;
    // Named after its commit, so that notifiers are also told if the next one fails.
    let subject = ProblemSubject::new("commit", stack, commit.short_id()).advise("push a fix, or revert the commit");
    Some(subject.has(ProblemKind::CommitFailed, Severity::Warning, format!("stack {stack}: {commit} {failure}")))
}
