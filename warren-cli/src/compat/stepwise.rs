//! Applies manifests to the stack `default` object by object, for managers of earlier versions, which have no `Apply`.

use tonic::Code;
use warren_manifest::Object;
use warren_proto::{
    details::Violation,
    v1::{self, ApplyOutcome, Cause, ObjectKind, PlanAction, validate_objects_request::Object as Validated},
};

use crate::{
    client::ClientArguments,
    content::manifests::Manifests,
    error::Error,
    objects::{certificate, ingress, request_id, service},
};

/// Validates the objects and applies them. `done` has what was applied, also after an error.
pub(crate) async fn apply(client: &ClientArguments, manifests: &Manifests, done: &mut v1::Plan) -> Result<(), Error> {
    let mut objects: Vec<_> = manifests.objects().enumerate().collect();
    // The kinds are numbered so that objects follow those that they refer to. Secrets and configs stay in their order.
    objects.sort_by_key(|(_, object)| object.name().kind().max(ObjectKind::Config));
    let violations = validate(client, &objects).await?;
    if !violations.is_empty() {
        return Err(manifests.invalid(&violations, 0));
    }
    for group in objects.chunk_by(|a, b| matches!((a.1, b.1), (Object::Service(_), Object::Service(_)))) {
        if apply_services(client, group, done).await? {
            continue;
        }
        for &(_, object) in group {
            let (id, action) = apply_one(client, object.clone()).await.map_err(|error| match error {
                Error::Refused(status) => Error::Object { which: object.name().to_string(), status },
                other => other,
            })?;
            done.objects.push(planned(object.name(), id, action));
        }
    }
    Ok(())
}

fn planned(v1::ObjectName { kind, name }: v1::ObjectName, id: String, action: PlanAction) -> v1::PlannedObject {
    v1::PlannedObject { kind, name, id, action: action.into(), ..Default::default() }
}

/// Returns the violations of objects, each given with its position in the manifests.
async fn validate(client: &ClientArguments, objects: &[(usize, &Object)]) -> Result<Vec<Violation>, Error> {
    let requests = objects.iter().map(|&(_, object)| v1::ValidateObjectsRequest {
        object: match object.clone() {
            Object::Service(spec) => Some(Validated::Service(spec)),
            Object::Secret(request) => Some(Validated::Secret(request)),
            Object::Volume(request) => Some(Validated::Volume(request)),
            Object::Ingress(spec) => Some(Validated::Ingress(spec)),
            Object::Certificate(spec) => Some(Validated::Certificate(spec)),
            Object::External(_) => None,
        },
    });
    let invalid = match client.services().await?.validate_objects(tokio_stream::iter(Vec::from_iter(requests))).await {
        // The first release validates each object when it is applied.
        Err(status) if status.code() == Code::Unimplemented => Vec::new(),
        answer => answer?.into_inner().invalid,
    };
    let violation =
        |at, field: &str, why| Violation { field: format!("objects[{at}].{field}"), why, cause: Cause::Unspecified };
    let located = |it: v1::InvalidObject| Some(violation(objects.get(it.index as usize)?.0, &it.field, it.why));
    let mut violations: Vec<_> = invalid.into_iter().filter_map(located).collect();
    for &(at, object) in objects {
        if let Some((field, what)) = immutable_change(client, object).await? {
            violations.push(violation(at, field, format!("already exists with other {what}, which cannot be changed")));
        }
    }
    Ok(violations)
}

/// Returns a field that differs from the existing object's and cannot be changed, and what errors call it.
async fn immutable_change(
    client: &ClientArguments,
    object: &Object,
) -> Result<Option<(&'static str, &'static str)>, Error> {
    Ok(match object {
        Object::Volume(request) => match volume(client, &request.name).await? {
            Some(known) if known.exclusive != request.exclusive => Some(("exclusive", "settings")),
            Some(known) if known.driver_options != request.driver_options => Some(("driver_options", "options")),
            Some(known) if known.labels != request.labels => Some(("labels", "labels")),
            Some(known) if !request.node.is_empty() => {
                let wanted = client.nodes().await?.get_node(v1::GetNodeRequest { node: request.node.clone() }).await?;
                wanted.into_inner().node.filter(|node| node.id != known.node_id).map(|_| ("node", "nodes"))
            }
            _ => None,
        },
        Object::Secret(request) => {
            secret(client, request).await?.filter(|known| known.labels != request.labels).map(|_| ("labels", "labels"))
        }
        _ => None,
    })
}

/// Returns the object that a lookup has found, if it has exactly the name: the name may also be a prefix of IDs.
fn exactly<T>(found: Result<T, impl Into<Error>>, has_name: impl Fn(&T) -> bool) -> Result<Option<T>, Error> {
    match found.map_err(Into::into) {
        Err(Error::Refused(status)) if matches!(status.code(), Code::NotFound | Code::InvalidArgument) => Ok(None),
        found => Ok(Some(found?).filter(has_name)),
    }
}

async fn secret(client: &ClientArguments, wanted: &v1::CreateSecretRequest) -> Result<Option<v1::Secret>, Error> {
    let request = v1::GetSecretByNameRequest { kind: wanted.kind, secret: wanted.name.clone() };
    let found = client.secrets().await?.get_secret_by_name(request).await;
    exactly(found.map(|found| found.into_inner().secret.unwrap_or_default()), |known| known.name == wanted.name)
}

async fn volume(client: &ClientArguments, name: &str) -> Result<Option<v1::Volume>, Error> {
    let request = v1::GetVolumeByNameRequest { volume: name.to_owned() };
    let found = client.volumes().await?.get_volume_by_name(request).await;
    exactly(found.map(|found| found.into_inner().volume.unwrap_or_default()), |known| known.name == name)
}

/// Applies services in one request, so that a published port can move from one to another. Returns `false` if the
/// objects are no services, or the manager is too old even for that.
async fn apply_services(
    client: &ClientArguments,
    objects: &[(usize, &Object)],
    done: &mut v1::Plan,
) -> Result<bool, Error> {
    let requests = objects.iter().map(|(_, object)| match object {
        Object::Service(spec) => Some(v1::ApplyServicesRequest { spec: Some(spec.clone()) }),
        _ => None,
    });
    let Some(requests) = requests.collect::<Option<Vec<_>>>() else { return Ok(false) };
    let applied = match client.services().await?.apply_services(tokio_stream::iter(requests)).await {
        Err(status) if status.code() == Code::Unimplemented => return Ok(false),
        answer => answer?.into_inner(),
    };
    done.planned_at = applied.applied_at;
    for service in applied.services {
        let action = match service.outcome() {
            ApplyOutcome::Created => PlanAction::Create,
            ApplyOutcome::Unchanged => PlanAction::Unchanged,
            ApplyOutcome::Updated | ApplyOutcome::Unspecified => PlanAction::Update,
        };
        done.objects.push(planned(v1::ObjectName::new(ObjectKind::Service, service.name), service.id, action));
    }
    Ok(true)
}

/// Creates or updates an object. Returns its ID, and which it was.
async fn apply_one(client: &ClientArguments, object: Object) -> Result<(String, PlanAction), Error> {
    let (name, request_id, stack) = (object.name().name, request_id(), String::new());
    let created = |id| Ok((id, PlanAction::Create));
    let updated = |id, has_changed| Ok((id, if has_changed { PlanAction::Update } else { PlanAction::Unchanged }));
    match object {
        Object::Secret(wanted) => {
            let mut api = client.secrets().await?;
            let Some(known) = secret(client, &wanted).await? else {
                let request = v1::CreateSecretRequest { request_id, ..wanted };
                return created(api.create_secret(request).await?.into_inner().secret.unwrap_or_default().id);
            };
            let request = v1::UpdateSecretRequest { kind: known.kind, secret: known.id, data: wanted.data, request_id };
            let stored = api.update_secret(request).await?.into_inner().secret.unwrap_or_default();
            updated(stored.id, stored.sequence != known.sequence)
        }
        Object::Volume(wanted) => {
            if let Some(known) = volume(client, &name).await? {
                return updated(known.id, false);
            }
            let request = v1::CreateVolumeRequest { request_id, ..wanted };
            created(client.volumes().await?.create_volume(request).await?.into_inner().volume.unwrap_or_default().id)
        }
        Object::Certificate(spec) => {
            let (mut api, spec) = (client.certificates().await?, Some(spec));
            let found = certificate::get(client, name.clone()).await;
            let Some(known) = exactly(found, |it| it.spec.as_ref().is_some_and(|it| it.name == name))? else {
                let made = api.create_tls_certificate(v1::CreateTlsCertificateRequest { spec, request_id, stack });
                return created(made.await?.into_inner().certificate.unwrap_or_default().id);
            };
            let version = known.version;
            let request = v1::UpdateTlsCertificateRequest { certificate: known.id, spec, version, request_id };
            let stored = api.update_tls_certificate(request).await?.into_inner().certificate.unwrap_or_default();
            updated(stored.id, stored.version != version)
        }
        Object::Service(spec) => {
            let (mut api, spec) = (client.services().await?, Some(spec));
            let found = service::get(client, &name).await;
            let Some(known) = exactly(found, |it| it.spec.as_ref().is_some_and(|it| it.name == name))? else {
                let request = v1::CreateServiceRequest { spec, request_id, stack };
                return created(api.create_service(request).await?.into_inner().service.unwrap_or_default().id);
            };
            let (service, version) = (known.id.clone(), known.version);
            api.update_service(v1::UpdateServiceRequest { service, spec, version, request_id, ..Default::default() })
                .await?;
            updated(known.id, true)
        }
        Object::Ingress(spec) => {
            let (mut api, spec) = (client.ingresses().await?, Some(spec));
            let found = ingress::get(client, name.clone()).await;
            let Some(known) = exactly(found, |it| it.spec.as_ref().is_some_and(|it| it.name == name))? else {
                let request = v1::CreateIngressRequest { spec, request_id, stack };
                return created(api.create_ingress(request).await?.into_inner().ingress.unwrap_or_default().id);
            };
            let stored = ingress::store(&mut api, v1::Ingress { spec, ..known }).await?;
            updated(stored.id, stored.version != known.version)
        }
        Object::External(name) => Err(Error::Usage(format!("{name}: the manager is too old for `external`"))),
    }
}
