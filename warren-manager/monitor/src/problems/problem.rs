//! Makes problems, orders them, and removes from them what a reader may not see.
//!
//! A problem's id is made of its kind and its subject, like `requests_failing:service:shop/web`. So it is the same in every
//! list and under every leader, without being stored.

use std::cmp::Reverse;

use warren_findings::{cause, text};
use warren_manager_state::{Node, Service};
use warren_proto::v1::{self, Problem, Severity};
use warren_spec::{ImageName, Stack};

use super::kind::ProblemKind;

/// What a problem is about, and the next step unless its kind has a better one.
#[derive(Clone, Debug)]
pub(super) struct ProblemSubject {
    object_kind: &'static str,
    stack: Stack,
    name: String,
    next_step: String,
}

impl ProblemSubject {
    /// An object that `warren KIND inspect` shows.
    pub(super) fn new(object_kind: &'static str, stack: &Stack, name: &str) -> Self {
        let next_step = format!("run `warren {object_kind} inspect {}`", stack.qualify(name));
        Self { object_kind, stack: stack.clone(), name: name.to_owned(), next_step }
    }

    pub(super) fn cluster() -> Self {
        Self::new("cluster", &Stack::DEFAULT, "").advise("run `warren cluster info`")
    }

    pub(super) fn manager(id: u64) -> Self {
        Self::new("manager", &Stack::DEFAULT, &id.to_string())
            .advise("check its link, and run `journalctl -u warren-manager` on its machine")
    }

    pub(super) fn node(node: &Node) -> Self {
        Self::new("node", &Stack::DEFAULT, &node.description.hostname)
    }

    pub(super) fn service(service: &Service) -> Self {
        let (kind, command) = if service.spec.job.is_some() { ("job", "job logs") } else { ("service", "why") };
        Self::new(kind, &service.stack, &service.spec.name)
            .advise(format!("run `warren {command} {}`", service.qualified_name()))
    }

    pub(super) fn advise(self, next_step: impl Into<String>) -> Self {
        Self { next_step: next_step.into(), ..self }
    }

    /// Returns a problem of it. It can have only one of each kind.
    pub(super) fn has(&self, kind: ProblemKind, severity: Severity, message: String) -> Problem {
        let kind = kind.name();
        Problem {
            id: format!("{kind}:{}:{}", self.object_kind, self.stack.qualify(&self.name)),
            kind: kind.into_owned(),
            severity: severity.into(),
            object_kind: self.object_kind.to_owned(),
            stack: self.stack.to_proto(),
            name: self.name.clone(),
            message,
            next_step: self.next_step.clone(),
            ..Problem::default()
        }
    }
}

/// Puts the worst first: failing requests before all else of their severity. Others keep their order, in which
/// managers and nodes come before the services that suffer from them.
pub(super) fn sort(problems: &mut [Problem]) {
    problems.sort_by_cached_key(rank);
}

pub(super) fn rank(problem: &Problem) -> (Reverse<i32>, bool) {
    (Reverse(problem.severity), ProblemKind::of(problem) != Some(ProblemKind::RequestsFailing))
}

/// Returns the stack that owns a problem's subject.
#[must_use]
pub fn stack_of(problem: &Problem) -> Option<Stack> {
    match problem.object_kind.as_str() {
        "image" => problem.name.parse::<ImageName>().ok()?.local_namespace()?.parse().ok(),
        "service" | "job" | "ingress" | "certificate" | "volume" | "mount" | "commit" => problem.stack.parse().ok(),
        _ => None,
    }
}

/// Removes from the cause of a problem what its reader may not see.
pub fn confine(problem: &mut Problem, may_read: impl Fn(&Stack) -> bool) {
    let stack = stack_of(problem);
    replace_cause(problem, |cause| cause::confine(cause, &stack?, may_read));
}

/// Removes the log lines from the cause of a problem.
pub fn remove_log_lines(problem: &mut Problem) {
    replace_cause(problem, |mut cause| {
        cause.log_lines.clear();
        cause.others.iter_mut().for_each(|other| other.log_lines.clear());
        Some(cause)
    });
}

/// Replaces the cause of a problem, and the lines that describe it, with which its `why` begins.
fn replace_cause(problem: &mut Problem, replace: impl FnOnce(v1::RootCause) -> Option<v1::RootCause>) {
    if let Some(cause) = problem.cause.take() {
        let lines = text::brief(&cause).len();
        problem.cause = replace(cause);
        problem.why.splice(..lines, problem.cause.iter().flat_map(text::brief));
    }
}
