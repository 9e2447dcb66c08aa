//! Makes problems, and orders them.

use std::cmp::Reverse;

use warren_proto::v1::{Problem, Severity};
use warren_spec::Stack;

use crate::state::{Node, Service};

pub(super) const REQUESTS_FAILING: &str = "requests_failing";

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
    pub(super) fn has(&self, kind: &str, severity: Severity, message: String) -> Problem {
        Problem {
            id: format!("{kind}:{}:{}", self.object_kind, self.stack.qualify(&self.name)),
            kind: kind.to_owned(),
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
    problems.sort_by_key(rank);
}

pub(super) fn rank(problem: &Problem) -> (Reverse<i32>, bool) {
    (Reverse(problem.severity), problem.kind != REQUESTS_FAILING)
}
