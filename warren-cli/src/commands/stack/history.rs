//! `warren stack history` and `rollback`.

use warren_manifest::{Object, changes_in_manifest};
use warren_proto::v1::{self, ObjectKind, PlanAction};

use crate::{
    client::ClientArguments,
    error::Error,
    objects::request_id,
    options::filter::ListArguments,
    output::{
        self,
        plan::{self, PlanArguments},
    },
    waiting::{self, WaitArguments},
};

pub(super) async fn list(client: &ClientArguments, wanted: &ListArguments) -> Result<(), Error> {
    let request = v1::ListStackRevisionsRequest { stack: client.stack().to_string() };
    let listed = client.stacks().await?.list_stack_revisions(request).await?;
    let mut revisions = wanted.apply(listed.into_inner().revisions)?;
    revisions.iter_mut().flat_map(|revision| &mut revision.changes).for_each(use_manifest_paths);
    if output::print_structured(wanted.format(), &revisions)? {
        return Ok(());
    }
    let row = |revision: v1::StackRevision| {
        let source = match (&revision.commit, revision.restores_revision) {
            _ if revision.drift => "changes outside of apply".to_owned(),
            (Some(commit), _) => commit.to_string(),
            (None, 0) => "apply".to_owned(),
            (None, number) => format!("rollback to {number}"),
        };
        let actor = revision.actor.map_or_else(|| "-".to_owned(), |actor| actor.id);
        let cells = [revision.number.to_string(), output::ago(revision.created_at.as_ref()), actor, source];
        let changes =
            revision.changes.iter().flat_map(|it| plan::lines(it, false).into_iter().chain(plan::details(it)));
        (cells, changes.collect())
    };
    plan::table_with_changes(["REVISION", "CREATED", "BY", "SOURCE"], revisions.into_iter().map(row));
    Ok(())
}

pub(super) async fn roll_back(
    client: &ClientArguments,
    to: Option<u64>,
    options: PlanArguments,
    wait: WaitArguments,
) -> Result<(), Error> {
    let (stack, dry_run) = (client.stack(), options.dry_run);
    let request = v1::RollbackStackRequest {
        stack: stack.to_string(),
        revision: to.unwrap_or(0),
        dry_run,
        request_id: request_id(),
    };
    let response = client.stacks().await?.rollback_stack(request).await?.into_inner();
    let mut plan = response.plan.unwrap_or_default();
    plan.objects.iter_mut().for_each(use_manifest_paths);
    options.show(&plan)?;
    for gone in plan.objects.iter().filter(|object| object.action() == PlanAction::Absent) {
        output::warn(&format!("{} {} was removed with its data, and is not restored", gone.kind().word(), gone.name));
    }
    options.conclude(&format!("stack {stack}"), &format!("rolled back to revision {}", response.revision));
    if dry_run { Ok(()) } else { waiting::planned(client, &plan, wait).await }
}

/// Names the changed fields of an object as manifests do, except mounts: their paths depend on the whole spec.
/// This is for JSON; otherwise the display name is shown.
fn use_manifest_paths(planned: &mut v1::PlannedObject) {
    let object = match planned.kind() {
        ObjectKind::Service => Object::Service(Default::default()),
        ObjectKind::Job => Object::Service(v1::ServiceSpec { job: Some(Default::default()), ..Default::default() }),
        ObjectKind::Ingress => Object::Ingress(Default::default()),
        _ => return,
    };
    let (mounts, others): (Vec<_>, Vec<_>) =
        planned.changes.drain(..).partition(|it| it.field.starts_with("spec.container.mounts"));
    planned.changes = [changes_in_manifest(&others, &object), mounts].concat();
}
