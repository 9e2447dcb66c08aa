//! gRPC service `Stacks`: applies, rolls back, exports and deletes the objects of a stack together, and lists stacks.

mod export;
mod history;

use std::sync::atomic::{AtomicU64, Ordering};

use tonic::{Request, Response, Status};
use warren_proto::v1::{self, ObjectKind, ObjectName, object::Spec, stacks_server};
use warren_spec::{MAX_OBJECTS, Stack};

use super::{Context, Error, pages::page};
use crate::{
    caller::Caller,
    clock::Timestamp,
    lookup,
    messages::{convert, validate::Invalid},
    stacks::{
        applier::Applier,
        planner::{Deletion, Planner, is_issued, name_of},
        repeated, violations,
    },
    state::{ACME_ACCOUNT, Object, RevisionSource, State},
};

#[derive(Clone, Debug)]
pub(super) struct Stacks(pub(super) Context, pub(super) Applier);

/// Returns the objects of a stack that exists. `default` always does.
fn objects_of<'a>(state: &'a State, stack: &Stack) -> Result<Vec<Object<'a>>, Error> {
    let objects = state.objects_of(stack);
    if objects.is_empty() && !stack.is_default() && state.written_copies(stack).next().is_none() {
        return Err(Error::NotFound { kind: "stack", name: stack.to_string() });
    }
    Ok(objects)
}

/// Checks the number and kinds of a request's objects.
fn check_names(names: &[ObjectName]) -> Result<(), Invalid> {
    if names.len() > MAX_OBJECTS {
        return Err(Invalid::new(
            format!("objects[{MAX_OBJECTS}]"),
            format!("exceeds the limit of {MAX_OBJECTS} objects"),
        ));
    }
    match names.iter().position(|name| name.kind() == ObjectKind::Unspecified) {
        Some(i) => Err(Invalid::new(format!("objects[{i}]"), "has no kind, or one that this manager does not know")),
        None => Ok(()),
    }
}

/// Returns what a request prunes.
fn pruning(request: &v1::ApplyRequest) -> Result<Option<Deletion>, Invalid> {
    if request.prune_volumes && !request.prune {
        return Err(Invalid::new("prune_volumes", "needs prune"));
    }
    if request.prune && request.objects.is_empty() {
        return Err(Invalid::new("prune", "needs at least one object: to delete all of them, delete the stack"));
    }
    Ok(request.prune.then_some(Deletion { volumes: request.prune_volumes, keeps_values: true }))
}

/// Returns what the history is to say about an apply of the current caller.
fn revision_source(change: Option<&v1::SourceChange>) -> RevisionSource {
    let actor = Caller::current().map(|caller| caller.actor());
    match change.and_then(|change| change.source.as_ref()?.commit.clone()) {
        Some(commit) => RevisionSource::Commit(actor, commit),
        None => RevisionSource::Apply(actor),
    }
}

/// Deletes all of these objects, or fails if one is still in use.
fn delete_all(planner: &mut Planner<'_>, names: Vec<ObjectName>, volumes: bool) -> Result<(), Error> {
    planner
        .delete(names, Deletion { volumes, keeps_values: false })
        .into_iter()
        .next()
        .map_or(Ok(()), |in_use| Err(in_use.into()))
}

impl Stacks {
    fn shown(&self, stack: &Stack, objects: &[Object<'_>], state: &State) -> v1::Stack {
        let mut sum = v1::ServiceStatus::default();
        for object in objects.iter().filter(|object| object.kind() == ObjectKind::Service) {
            let Object::Service(service) = object else { continue };
            let status = convert::status(service, state, |node| self.0.liveness.health(node));
            sum = v1::ServiceStatus {
                desired: sum.desired.saturating_add(status.desired),
                running: sum.running + status.running,
                ready: sum.ready + status.ready,
                updated: sum.updated + status.updated,
                completed: sum.completed + status.completed,
                unknown: sum.unknown + status.unknown,
                mixed_images: sum.mixed_images || status.mixed_images,
            };
        }
        v1::Stack {
            name: stack.to_string(),
            objects: objects.iter().copied().map(name_of).collect(),
            status: Some(sum),
            updated_at: objects.iter().map(|object| object.updated_at()).max().map(Timestamp::to_proto),
            source: state.stack_source(stack).cloned(),
        }
    }
}

#[warren_handlers::handlers]
impl stacks_server::Stacks for Stacks {
    async fn apply(&self, request: Request<v1::ApplyRequest>) -> Result<Response<v1::Plan>, Status> {
        let request = request.into_inner();
        let (stack, prune) = (lookup::stack(&request.stack)?, pruning(&request).map_err(Error::from)?);
        let names: Vec<_> =
            request.objects.iter().map(|it| it.spec.as_ref().map(Spec::name).unwrap_or_default()).collect();
        check_names(&names).map_err(Error::from)?;
        let objects: Vec<_> = request.objects.into_iter().filter_map(|object| object.spec).collect();
        let plan = |planner: &mut Planner<'_>| {
            let state = planner.before();
            planner.resolve_images(&request.resolve_images);
            planner.recreate(&request.recreate);
            violations::check(state, &stack, &objects, &planner.apply(&objects, prune))?;
            let own = objects.iter().filter(|spec| !matches!(spec, Spec::External(_))).map(Spec::name);
            planner.record(own, revision_source(request.source.as_ref()));
            request.source.iter().try_for_each(|change| planner.set_source(change))?;
            request.origin.iter().try_for_each(|origin| planner.set_origin(origin))?;
            planner.start_ended(|index| request.start_ended && !matches!(objects[index], Spec::External(_)))
        };
        let plan = self.1.run(&stack, &request.request_id, request.dry_run, plan).await?;
        Ok(Response::new(plan.unwrap_or_else(|| repeated::plan(&self.0.admission, &stack, &request.request_id, names))))
    }

    async fn delete_objects(&self, request: Request<v1::DeleteObjectsRequest>) -> Result<Response<v1::Plan>, Status> {
        let v1::DeleteObjectsRequest { stack, objects, dry_run, volumes, request_id, written_copies } =
            request.into_inner();
        let stack = lookup::stack(&stack)?;
        check_names(&objects).map_err(Error::from)?;
        let plan = |planner: &mut Planner<'_>| {
            delete_all(planner, objects.clone(), volumes)?;
            if let Some(v1::FormerServices { project, names, all }) = &written_copies {
                planner.discard_copies(|copy| {
                    let is_named = names.contains(&copy.service);
                    copy.project.as_ref().map_or(is_named, |own| own == project && (*all || is_named))
                });
            }
            Ok(())
        };
        let plan = self.1.run(&stack, &request_id, dry_run, plan).await?;
        Ok(Response::new(plan.unwrap_or_else(|| repeated::plan(&self.0.admission, &stack, &request_id, objects))))
    }

    async fn delete_stack(&self, request: Request<v1::DeleteStackRequest>) -> Result<Response<v1::Plan>, Status> {
        let v1::DeleteStackRequest { stack, dry_run, volumes, request_id } = request.into_inner();
        if stack.is_empty() {
            return Err(Error::from(Invalid::new("stack", "is missing")).into());
        }
        let stack = lookup::stack(&stack)?;
        // All stacks share the cluster's ACME account.
        let is_own = |it: &Object<'_>| !(stack.is_default() && it.name() == ACME_ACCOUNT && is_issued(*it));
        let plan = |planner: &mut Planner<'_>| {
            let names = objects_of(planner.before(), &stack)?.into_iter().filter(is_own).map(name_of).collect();
            planner.forget();
            delete_all(planner, names, volumes)?;
            if volumes {
                planner.discard_copies(|_| true);
            }
            Ok(())
        };
        let plan = self.1.run(&stack, &request_id, dry_run, plan).await?;
        Ok(Response::new(plan.unwrap_or_else(|| repeated::plan(&self.0.admission, &stack, &request_id, Vec::new()))))
    }

    async fn export_stack(
        &self,
        request: Request<v1::ExportStackRequest>,
    ) -> Result<Response<v1::ExportStackResponse>, Status> {
        let stack = lookup::stack(&request.into_inner().stack)?;
        let state = self.0.store.read().await.map_err(super::status)?;
        let own = objects_of(&state, &stack)?.into_iter().filter(|object| !is_issued(*object));
        let objects = own.map(|object| export::object(object, &self.0.vault)).collect::<Result<_, _>>()?;
        Ok(Response::new(v1::ExportStackResponse { objects, origin: state.stack_origin(&stack).cloned() }))
    }

    async fn list_stack_revisions(
        &self,
        request: Request<v1::ListStackRevisionsRequest>,
    ) -> Result<Response<v1::ListStackRevisionsResponse>, Status> {
        let stack = lookup::stack(&request.into_inner().stack)?;
        let state = self.0.store.read().await.map_err(super::status)?;
        objects_of(&state, &stack)?;
        Ok(Response::new(v1::ListStackRevisionsResponse { revisions: history::describe(&state, &stack) }))
    }

    async fn rollback_stack(
        &self,
        request: Request<v1::RollbackStackRequest>,
    ) -> Result<Response<v1::RollbackStackResponse>, Status> {
        let v1::RollbackStackRequest { stack, revision, dry_run, request_id } = request.into_inner();
        let (stack, restored) = (lookup::stack(&stack)?, AtomicU64::default());
        let plan = |planner: &mut Planner<'_>| {
            objects_of(planner.before(), &stack)?;
            let number = history::target(planner.before(), &stack, revision)?;
            restored.store(number, Ordering::Relaxed);
            planner.roll_back(number)
        };
        let (plan, revision) = match self.1.run(&stack, &request_id, dry_run, plan).await? {
            Some(plan) => (plan, restored.into_inner()),
            None => {
                let state = self.0.store.view();
                let number = history::last_restored(&state, &stack).unwrap_or(revision);
                let names =
                    state.objects_at(&stack, number).into_keys().map(|(kind, name)| ObjectName::new(kind, name));
                (repeated::plan(&self.0.admission, &stack, &request_id, names.collect()), number)
            }
        };
        Ok(Response::new(v1::RollbackStackResponse { plan: Some(plan), revision }))
    }

    async fn get_stack(&self, request: Request<v1::GetStackRequest>) -> Result<Response<v1::GetStackResponse>, Status> {
        let stack = lookup::stack(&request.into_inner().stack)?;
        let state = self.0.store.read().await.map_err(super::status)?;
        let stack = self.shown(&stack, &objects_of(&state, &stack)?, &state);
        Ok(Response::new(v1::GetStackResponse { stack: Some(stack) }))
    }

    async fn list_stacks(
        &self,
        request: Request<v1::ListStacksRequest>,
    ) -> Result<Response<v1::ListStacksResponse>, Status> {
        let request = request.into_inner();
        let state = self.0.store.read().await.map_err(super::status)?;
        let scope = lookup::Scope::visible();
        let mut stacks: Vec<_> = state.stacks().into_iter().filter(|(stack, _)| scope.includes(stack)).collect();
        stacks.sort_by_key(|&(stack, _)| stack.as_str());
        let (stacks, next_page_token) = page(
            stacks,
            |(stack, _)| stack.to_string(),
            (request.page_size, &request.page_token),
            |(stack, objects)| Ok(self.shown(stack, &objects, &state)),
        )?;
        Ok(Response::new(v1::ListStacksResponse { stacks, next_page_token }))
    }
}
