//! Problems of ingresses, certificates and notifiers.

use warren_proto::v1::{Problem, Severity};
use warren_spec::Stack;

use super::{problem::ProblemSubject, section::Section};
use crate::{
    faults::ServingFaults,
    lookup::Scope,
    notifications::Notifications,
    state::{Ingress, State, TlsCertificate},
};

/// `unheard` is the number of nodes that may know of more problems. The faults list as `unready` only the services
/// that are starting, which is worth no warning.
pub(super) fn ingresses(
    state: &State,
    scope: &Scope,
    unheard: usize,
    faults: impl Fn(&Ingress) -> ServingFaults,
) -> Option<Section> {
    let visible = state.ingresses().filter(|ingress| scope.includes(&ingress.stack));
    section(
        "ingresses",
        "ingress",
        visible.map(|ingress| (&ingress.stack, &*ingress.spec.name, faults(ingress))),
        unheard,
    )
}

pub(super) fn certificates(
    state: &State,
    scope: &Scope,
    faults: impl Fn(&TlsCertificate) -> Vec<String>,
) -> Option<Section> {
    let visible = state.certificates().filter(|certificate| scope.includes(&certificate.stack));
    // An outage is that of the ingresses that use it.
    let faults = |certificate| ServingFaults { messages: faults(certificate), ..Default::default() };
    let objects = visible.map(|certificate| (&certificate.stack, &*certificate.name, faults(certificate)));
    section("certificates", "certificate", objects, 0)
}

/// The message lacks the error, whose host is only for admins.
pub(super) fn notifiers(state: &State, notifications: &Notifications) -> impl Iterator<Item = Problem> {
    state.notifiers().filter_map(|notifier| {
        notifications.last_attempt(&notifier.id)?.error?;
        let name = &notifier.name;
        let subject =
            ProblemSubject::new("notifier", &Stack::DEFAULT, name).advise(format!("run `warren notifier test {name}`"));
        Some(subject.has(
            "notifier_failing",
            Severity::Warning,
            format!("notifier {name} did not get its last message"),
        ))
    })
}

/// Checks that objects, given with their faults, have none; `None` if there are no objects.
pub(super) fn section<'a>(
    check: &'static str,
    kind: &'static str,
    objects: impl Iterator<Item = (&'a Stack, &'a str, ServingFaults)>,
    unheard: usize,
) -> Option<Section> {
    let mut all = 0;
    let mut problems = Vec::new();
    for (stack, name, ServingFaults { messages, is_outage, unready }) in objects {
        all += 1;
        if !messages.is_empty() {
            let each: Vec<_> =
                messages.iter().map(|fault| format!("{kind} {}: {fault}", stack.qualify(name))).collect();
            let severity = match is_outage {
                true => Severity::Critical,
                false if unready.len() == messages.len() => Severity::Info,
                false => Severity::Warning,
            };
            problems.push(ProblemSubject::new(kind, stack, name).has(
                &format!("{kind}_faulty"),
                severity,
                each.join("; "),
            ));
        }
    }
    let so_far = if unheard == 0 { "" } else { " so far, but not all nodes have been heard from" };
    (all > 0).then(|| {
        Section::new(check, format!("{} of {all} have no problems{so_far}", all - problems.len()), unheard, problems)
    })
}
