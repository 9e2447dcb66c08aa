//! Deployments, in words.

use warren_proto::v1::{self, DeploymentPhase, VerdictOutcome};
use warren_spec::coarse;

use crate::{client::qualified, output};

/// Says how the new containers compare with the old ones, like `worse: 41 % of 212 requests failed, before 0 %`.
pub(crate) fn verdict(deployment: &v1::Deployment) -> Option<String> {
    let verdict = deployment.verdict.as_ref()?;
    let outcome = match verdict.outcome() {
        VerdictOutcome::Unspecified => return None,
        VerdictOutcome::Inconclusive => "inconclusive",
        VerdictOutcome::NoWorse => "no worse",
        VerdictOutcome::Worse => "worse",
    };
    Some(if verdict.message.is_empty() { outcome.to_owned() } else { format!("{outcome}: {}", verdict.message) })
}

/// Says where a deployment stands, and its verdict.
pub(crate) fn summary(deployment: &v1::Deployment) -> String {
    let message = &deployment.message;
    let is_said = deployment.verdict.as_ref().is_some_and(|verdict| message.contains(&verdict.message));
    let probation = output::left(deployment.probation_until.as_ref()).map(|left| {
        format!(
            "it is watched until it has had enough requests, for at most {}, and rolled back if it is worse",
            coarse(left)
        )
    });
    let parts = [Some(message.clone()), verdict(deployment).filter(|_| !is_said), probation];
    Vec::from_iter(parts.into_iter().flatten()).join("; ")
}

/// Returns whether the revision to which a deployment leads is worse than the one before.
pub(crate) fn is_worse(deployment: &v1::Deployment) -> bool {
    deployment.restores_revision == 0
        && deployment.verdict.as_ref().is_some_and(|it| it.outcome() == VerdictOutcome::Worse)
}

/// Returns the command that an operator may want to run next, as a clause to append; empty if there is none.
pub(crate) fn advice(service: &v1::Service) -> String {
    let (Some(deployment), Some(spec)) = (&service.deployment, &service.spec) else { return String::new() };
    let name = qualified(&service.stack, &spec.name);
    let next = match deployment.phase() {
        _ if deployment.paused && deployment.ended_at.is_none() => "resume",
        DeploymentPhase::AwaitingPromotion => "promote",
        _ if is_worse(deployment) => return format!("; to undo it, run `warren service rollback {name}`"),
        _ => return String::new(),
    };
    format!("; run `warren service {next} {name}` or `warren service abort {name}`")
}

/// Returns what the numbers of a service's containers do not tell: that it waits for a dependency, or that its latest
/// deployment is active, is a rollback, or has made it worse.
pub(crate) fn remark(service: &v1::Service) -> Option<String> {
    if !service.unmet_dependency.is_empty() {
        return Some(service.unmet_dependency.clone());
    }
    let latest = service.deployment.as_ref()?;
    (latest.ended_at.is_none() || latest.restores_revision != 0 || is_worse(latest))
        .then(|| summary(latest) + &advice(service))
}
