//! Lists the revisions of a service, and rolls it back to one of them.

use std::{iter, sync::Arc};

use tonic::Request;
use warren_proto::v1;

use crate::{
    admission::{checks, images, second_writers},
    api::{Context, Error},
    lookup,
    messages::{convert, validate},
    state::{Change, Record as _, Revision, Rollback, Service, State, Transaction, kind_name, secret_mounts},
};

pub(super) async fn list(
    context: &Context,
    request: v1::ListServiceRevisionsRequest,
) -> Result<v1::ListServiceRevisionsResponse, Error> {
    let state = context.store.read().await?;
    let service = lookup::find::<Service>(&state, &request.service)?;
    let latest = context.show(&service, &state).deployment;
    let previous = iter::once(None).chain(state.revisions_of(&service.id).map(Some));
    let revisions = state.revisions_of(&service.id).zip(previous).map(|(revision, previous)| {
        let origin = state.events().rfind(|event| event.revision == revision.made_at).map(|event| &event.origin);
        let stored = state.deployment_to(&service.id, revision.number);
        let live = latest.clone().filter(|latest| latest.to_revision == revision.number);
        v1::ServiceRevision {
            number: revision.number,
            created_at: origin.map(|it| it.at).or(stored.map(|it| it.started_at)).map(|at| at.to_proto()),
            actor: origin.and_then(|origin| convert::actor(&origin.actor)),
            spec: Some(state.rolled_back_spec(&service, revision).to_proto()),
            changes: previous.map(|previous| differences(&service, previous, revision)).unwrap_or_default(),
            deployment: live.or_else(|| stored.map(|stored| stored.to_proto())),
            current: revision.number == service.generation,
        }
    });
    let rollback_revision = state.rollback_target(&service).map_or(0, |target| target.number);
    Ok(v1::ListServiceRevisionsResponse { revisions: revisions.collect(), rollback_revision })
}

pub(super) async fn roll_back(
    context: &Context,
    request: Request<v1::RollbackServiceRequest>,
) -> Result<v1::RollbackServiceResponse, Error> {
    let v1::RollbackServiceRequest { service, revision, request_id } = request.into_inner();
    validate::request_id(&request_id)?;
    let before = context.store.read().await?;
    let known = lookup::find::<Service>(&before, &service)?;
    if known.spec.job.is_some() {
        return Err(Error::Precondition(format!("{} is rolled back only with its stack", known.label())));
    }
    if before.is_applied(&request_id) || revision == known.generation {
        let restored = before.deployment(&known.id).and_then(|it| it.restores).filter(|_| revision == 0);
        let (service, revision) = (Some(context.show(&known, &before)), restored.unwrap_or(revision));
        return Ok(v1::RollbackServiceResponse { service, revision, ..Default::default() });
    }
    let to = target(&before, &known, revision)?;
    let rollback = Rollback {
        service: known.id.clone(),
        generation: known.generation,
        to: to.number,
        verdict: None,
        at: context.environment.now(),
    };
    let checked =
        before.check_rollback(&rollback).map_err(Error::from).and_then(|()| check(context, &before, &known, to));
    checked.map_err(|error| error.prevents(&format!("revision {} cannot be restored", to.number)))?;
    let changes = vec![Change::RollBack(rollback)];
    images::require_blobs(&context.admission, &changes).await?;
    context.store.transact(&Transaction { request_id, changes, ..Transaction::default() }).await?;
    let after = context.store.view();
    let both =
        before.kept_revision(&known.id, known.generation).zip(after.kept_revision(&known.id, known.generation + 1));
    let warnings = [
        unrestored_values(&before, to),
        before.rolled_back_spec(&known, to).closed_ports(&to.applied_to(&known.spec)),
        second_writers::warnings_alone(&before, &after, known.id.as_str()),
    ];
    Ok(v1::RollbackServiceResponse {
        service: Some(context.show(&*lookup::find::<Service>(&after, known.id.as_str())?, &after)),
        revision: to.number,
        changes: both.map(|(old, new)| differences(&known, old, new)).unwrap_or_default(),
        warnings: warnings.concat(),
    })
}

/// Returns the revision with the number `wanted`, or for 0 the default one.
fn target<'a>(state: &'a State, service: &'a Service, wanted: u64) -> Result<&'a Arc<Revision>, Error> {
    let (found, what) = match wanted {
        0 => (state.rollback_target(service), "earlier revision to return to".to_owned()),
        _ => (state.kept_revision(&service.id, wanted), format!("revision {wanted}")),
    };
    found.ok_or_else(|| {
        let (label, name) = (service.label(), service.qualified_name());
        Error::Precondition(format!("{label} has no {what}: `warren service history {name}` lists those that are kept"))
    })
}

/// Checks that the manager's policy and the rest of the cluster still allow a revision.
fn check(context: &Context, state: &State, service: &Service, to: &Revision) -> Result<(), Error> {
    let mut spec = state.rolled_back_spec(service, to);
    // A rollback does not use the service's strategy.
    spec.update_config = None;
    checks::validated(&context.admission, &service.stack, Some(spec.to_proto()))?;
    checks::check(&context.admission, state, &service.stack, &spec, Some(&service.spec))
}

/// Names the values that have changed since a revision, and that a rollback leaves as they are.
fn unrestored_values(state: &State, to: &Revision) -> Vec<String> {
    let unrestored = secret_mounts(&to.spec).filter(|(kind, mount)| {
        let current = state.secret_named(&to.stack, *kind, &mount.source);
        state.value_in(to, *kind, mount).is_none() && current.is_some_and(|current| current.version > to.made_at)
    });
    let describe = |(kind, mount): (_, &v1::SecretMount)| {
        let why = match mount.on_update() {
            v1::OnUpdate::Restart => "the earlier one is not kept",
            _ => "it is not mounted with onUpdate: restart",
        };
        format!("{} {} has its current value: {why}", kind_name(kind), mount.source)
    };
    unrestored.map(describe).collect()
}

/// Compares two revisions. Another value of a secret shows as another `version` of its mount.
fn differences(service: &Service, old: &Revision, new: &Revision) -> Vec<v1::FieldChange> {
    old.applied_to(&service.spec).changes(&new.applied_to(&service.spec))
}
