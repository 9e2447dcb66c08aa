//! `warren apply`: creates and updates objects as manifests describe them. An unknown key is an error that names its
//! path, so that misspelt keys are not silently ignored.

mod sources;

use std::{collections::BTreeSet, path::PathBuf};

use clap::Args;
use tonic::Code;
use warren_manifest::{Invalid, Object, Source, kind_word, object, path_in_manifest, path_of_port, warnings};
use warren_proto::v1;

use crate::{
    client::ClientArguments,
    error::Error,
    loopback,
    objects::{certificate, ingress, request_id, service},
    output::{self, say},
    wait::{self, WaitArguments},
};

#[derive(Args, Debug)]
pub(crate) struct Arguments {
    /// Manifest file, directory of .yaml, .yml and .json files, or - for stdin; may be repeated.
    #[arg(long, short, required = true, value_name = "FILE|DIR|-")]
    file: Vec<PathBuf>,
    /// Include the subdirectories of directories.
    #[arg(long, short = 'R')]
    recursive: bool,
    #[command(flatten)]
    wait: WaitArguments,
}

/// Combines the errors of all documents into one.
fn refuse(invalid: &[String]) -> Result<(), Error> {
    match invalid {
        [] => Ok(()),
        [one] => Err(Error::Usage(one.clone())),
        several => {
            Err(Error::Usage(format!("{} errors; nothing was changed:\n  {}", several.len(), several.join("\n  "))))
        }
    }
}

/// Lets the manager validate all objects before anything is changed. Returns each error as shown to users, and its
/// reason.
async fn validate(client: &ClientArguments, objects: &[(Source, Object)]) -> Result<Vec<(String, String)>, Error> {
    let requests = objects.iter().map(|(_, object)| v1::ValidateObjectsRequest {
        object: Some(match object {
            Object::Service(spec) => v1::validate_objects_request::Object::Service(v1::ServiceSpec::clone(spec)),
            Object::Secret(request) => v1::validate_objects_request::Object::Secret(request.clone()),
            Object::Volume(request) => v1::validate_objects_request::Object::Volume(request.clone()),
            Object::Ingress(spec) => v1::validate_objects_request::Object::Ingress((**spec).clone()),
            Object::Certificate(spec) => v1::validate_objects_request::Object::Certificate(spec.clone()),
        }),
    });
    let requests: Vec<_> = requests.collect();
    let answer = client.services().await?.validate_objects(tokio_stream::iter(requests)).await;
    let mut invalid = match answer {
        Ok(answer) => answer.into_inner().invalid,
        // A manager of an earlier version validates each object when it is applied.
        Err(status) if status.code() == Code::Unimplemented => return Ok(Vec::new()),
        Err(status) => return Err(status.into()),
    };
    for (index, (_, object)) in (0..).zip(objects) {
        let differs = match object {
            Object::Volume(request) => match volume_named(client, &request.name).await? {
                Some(known) if known.exclusive != request.exclusive => Some(("exclusive", "settings")),
                Some(known) if !is_same_volume(&known, request) => Some(("driver_options", "options")),
                Some(known) if known.labels != request.labels => Some(("labels", "labels")),
                Some(known) if !is_on_node(client, &known, &request.node).await? => Some(("node", "nodes")),
                _ => None,
            },
            Object::Secret(request) => match secret_named(client, request.kind, &request.name).await? {
                Some(known) if known.labels != request.labels => Some(("labels", "labels")),
                _ => None,
            },
            Object::Service(_) | Object::Ingress(_) | Object::Certificate(_) => None,
        };
        if let Some((field, what)) = differs {
            let why = format!("already exists with other {what}, which cannot be changed");
            invalid.push(v1::InvalidObject { index, field: field.to_owned(), why });
        }
    }
    let shown = invalid.into_iter().filter_map(|invalid| {
        let (source, object) = objects.get(invalid.index as usize)?;
        let path = path_in_manifest(&invalid.field, &invalid.why, object);
        let path = path_of_port(&path, source).unwrap_or(path);
        let shown = Invalid::new(path, invalid.why.clone()).shown(source, &object.name());
        Some((shown, invalid.why))
    });
    Ok(shown.collect())
}

pub(crate) async fn run(arguments: Arguments, client: &ClientArguments) -> Result<(), Error> {
    let (mut objects, mut errors) = (Vec::new(), Vec::new());
    let (mut names, mut unread) = (BTreeSet::new(), Vec::new());
    // All is read before anything is done: an error in the last document leaves the cluster as it was.
    for source in sources::read(&arguments.file, arguments.recursive)? {
        match object(&source) {
            (_, Ok(object)) if names.insert(object.name()) => objects.push((source, object)),
            (which, Ok(_)) => errors.push(Invalid::new("metadata.name", "is given twice").shown(&source, &which)),
            (which, Err(invalid)) => {
                errors.extend(invalid.iter().map(|invalid| invalid.shown(&source, &which)));
                unread.extend(which.split_once(' ').map(|(_, name)| format!("{name:?}")));
            }
        }
    }
    // Services follow the objects that they refer to; ingresses come last.
    let order = |(_, object): &(Source, Object)| match object {
        Object::Secret(_) => 0,
        Object::Volume(_) => 1,
        Object::Certificate(_) => 2,
        Object::Service(_) => 3,
        Object::Ingress(_) => 4,
    };
    objects.sort_by_key(order);
    match validate(client, &objects).await {
        // Omits errors that name an object that could not be parsed: its own error is already in the list.
        Ok(invalid) => errors.extend(
            invalid
                .into_iter()
                .filter(|(_, why)| !unread.iter().any(|name| why.contains(name)))
                .map(|(shown, _)| shown),
        ),
        Err(error) if errors.is_empty() => return Err(error),
        // Errors in the files are more useful than an unavailable manager's.
        Err(_) => {}
    }
    refuse(&errors)?;
    for (source, object) in &objects {
        for warning in warnings(source, object) {
            output::warn(&warning.shown(source, &object.name()));
        }
        if let Object::Service(spec) = object {
            loopback::check_supported(client, spec).await?;
        }
    }
    let (mut specs, mut ingresses) = (Vec::new(), Vec::new());
    for (_, object) in objects {
        let which = object.name();
        let applied = match object {
            Object::Secret(request) => apply_secret(client, request).await,
            Object::Volume(request) => apply_volume(client, request).await,
            Object::Certificate(spec) => apply_certificate(client, spec).await,
            Object::Service(spec) => {
                specs.push(*spec);
                Ok(())
            }
            // After the services that it refers to.
            Object::Ingress(spec) => {
                ingresses.push((which.clone(), spec));
                Ok(())
            }
        };
        applied.map_err(|error| match error {
            Error::Refused(status) => Error::Object { which, status },
            other => other,
        })?;
    }
    let applied = apply_services(client, specs).await?;
    for (which, spec) in ingresses {
        apply_ingress(client, *spec).await.map_err(|error| match error {
            Error::Refused(status) => Error::Object { which, status },
            other => other,
        })?;
    }
    if !arguments.wait.wait {
        return Ok(());
    }
    let services = applied.services.iter().map(|service| service::get(client, &service.id));
    let mut services = futures::future::try_join_all(services).await?;
    // Time that a container ran before this `apply` counts towards the time that `--wait` requires it to run, even if
    // the service is unchanged and so has an old `updated_at`.
    services.iter_mut().for_each(|service| service.updated_at = applied.applied_at);
    wait::ready(client, services, arguments.wait).await
}

/// Returns whether a volume is on the node that its manifest names; `true` if it names none.
async fn is_on_node(client: &ClientArguments, volume: &v1::Volume, wanted: &str) -> Result<bool, Error> {
    if wanted.is_empty() {
        return Ok(true);
    }
    let request = v1::GetNodeRequest { node: wanted.to_owned() };
    let node = client.nodes().await?.get_node(request).await?.into_inner().node.unwrap_or_default();
    Ok(node.id == volume.node_id)
}

/// Returns whether no object has this name. `InvalidArgument` means that it is a prefix of several IDs.
fn is_unknown(status: &tonic::Status) -> bool {
    matches!(status.code(), Code::NotFound | Code::InvalidArgument)
}

/// A secret or config of exactly this name.
async fn secret_named(client: &ClientArguments, kind: i32, name: &str) -> Result<Option<v1::Secret>, Error> {
    let request = v1::GetSecretByNameRequest { kind, secret: name.to_owned() };
    match client.secrets().await?.get_secret_by_name(request).await {
        // The manager may have found another object, whose ID starts with this name.
        Ok(known) => Ok(known.into_inner().secret.filter(|known| known.name == name)),
        Err(status) if is_unknown(&status) => Ok(None),
        Err(status) => Err(status.into()),
    }
}

async fn apply_secret(client: &ClientArguments, request: v1::CreateSecretRequest) -> Result<(), Error> {
    let (kind, name) = (request.kind, request.name.clone());
    let word = kind_word(kind);
    let mut api = client.secrets().await?;
    if let Some(known) = secret_named(client, kind, &name).await? {
        let update = v1::UpdateSecretRequest { kind, secret: known.id, data: request.data, request_id: request_id() };
        let after = api.update_secret(update).await?.into_inner().secret.unwrap_or_default().sequence;
        say!("{word} {name} {}", if after == known.sequence { "unchanged" } else { "updated" });
    } else {
        api.create_secret(v1::CreateSecretRequest { request_id: request_id(), ..request }).await?;
        say!("{word} {name} created");
    }
    Ok(())
}

/// A volume of exactly this name.
async fn volume_named(client: &ClientArguments, name: &str) -> Result<Option<v1::Volume>, Error> {
    let known =
        client.volumes().await?.get_volume_by_name(v1::GetVolumeByNameRequest { volume: name.to_owned() }).await;
    match known {
        // The manager may have found another object, whose ID starts with this name.
        Ok(known) => Ok(known.into_inner().volume.filter(|known| known.name == name)),
        Err(status) if is_unknown(&status) => Ok(None),
        Err(status) => Err(status.into()),
    }
}

fn is_same_volume(known: &v1::Volume, request: &v1::CreateVolumeRequest) -> bool {
    known.driver_options == request.driver_options && known.exclusive == request.exclusive
}

async fn apply_volume(client: &ClientArguments, request: v1::CreateVolumeRequest) -> Result<(), Error> {
    let name = request.name.clone();
    match volume_named(client, &name).await? {
        Some(known) if is_same_volume(&known, &request) => say!("volume {name} unchanged"),
        Some(_) => {
            return Err(Error::Usage(format!(
                "volume {name}: already exists with other options, which cannot be changed"
            )));
        }
        None => {
            let request = v1::CreateVolumeRequest { request_id: request_id(), ..request };
            client.volumes().await?.create_volume(request).await?;
            say!("volume {name} created");
        }
    }
    Ok(())
}

async fn apply_certificate(client: &ClientArguments, spec: v1::TlsCertificateSpec) -> Result<(), Error> {
    let name = spec.name.clone();
    let mut api = client.certificates().await?;
    let known = match api.get_tls_certificate(v1::GetTlsCertificateRequest { certificate: name.clone() }).await {
        // The manager may have found another certificate, whose ID starts with this name.
        Ok(known) => known.into_inner().certificate.filter(|it| it.spec.as_ref().is_some_and(|it| it.name == name)),
        Err(status) if is_unknown(&status) => None,
        Err(status) => return Err(status.into()),
    };
    let Some(known) = known else {
        let request = v1::CreateTlsCertificateRequest { spec: Some(spec), request_id: request_id() };
        api.create_tls_certificate(request).await?;
        say!("certificate {name} created");
        return Ok(());
    };
    let outcome = certificate::update(&mut api, v1::TlsCertificate { spec: Some(spec), ..known }).await?;
    say!("certificate {name} {outcome}");
    Ok(())
}

async fn apply_ingress(client: &ClientArguments, spec: v1::IngressSpec) -> Result<(), Error> {
    let name = spec.name.clone();
    let mut api = client.ingresses().await?;
    let known = match api.get_ingress(v1::GetIngressRequest { ingress: name.clone() }).await {
        // The manager may have found another ingress, whose ID starts with this name.
        Ok(known) => known.into_inner().ingress.filter(|known| known.spec.as_ref().is_some_and(|it| it.name == name)),
        Err(status) if is_unknown(&status) => None,
        Err(status) => return Err(status.into()),
    };
    let Some(known) = known else {
        api.create_ingress(v1::CreateIngressRequest { spec: Some(spec), request_id: request_id() }).await?;
        say!("ingress {name} created");
        return Ok(());
    };
    let outcome = ingress::update(&mut api, v1::Ingress { spec: Some(spec), ..known }).await?;
    say!("ingress {name} {outcome}");
    Ok(())
}

/// Applies all services in one request, so that a published port can move from one to another.
async fn apply_services(
    client: &ClientArguments,
    specs: Vec<v1::ServiceSpec>,
) -> Result<v1::ApplyServicesResponse, Error> {
    if specs.is_empty() {
        return Ok(v1::ApplyServicesResponse::default());
    }
    let requests = specs.iter().map(|spec| v1::ApplyServicesRequest { spec: Some(spec.clone()) });
    let requests = tokio_stream::iter(requests.collect::<Vec<_>>());
    let applied = match client.services().await?.apply_services(requests).await {
        Ok(answer) => answer.into_inner(),
        Err(status) if status.code() == Code::Unimplemented => one_by_one(client, specs).await?,
        Err(status) => return Err(status.into()),
    };
    for service in &applied.services {
        let outcome = match service.outcome() {
            v1::ApplyOutcome::Created => "created",
            v1::ApplyOutcome::Unchanged => "unchanged",
            v1::ApplyOutcome::Updated | v1::ApplyOutcome::Unspecified => "updated",
        };
        say!("service {} {outcome}", service.name);
    }
    Ok(applied)
}

/// Applies services one by one, for managers of earlier versions.
async fn one_by_one(client: &ClientArguments, specs: Vec<v1::ServiceSpec>) -> Result<v1::ApplyServicesResponse, Error> {
    let mut api = client.services().await?;
    let mut applied = v1::ApplyServicesResponse::default();
    for spec in specs {
        let name = spec.name.clone();
        let known = match service::get(client, &name).await {
            // The manager may have found another service, whose ID starts with this name.
            Ok(known) => Some(known).filter(|known| known.spec.as_ref().is_some_and(|spec| spec.name == name)),
            Err(Error::Refused(status)) if is_unknown(&status) => None,
            Err(error) => return Err(error),
        };
        let (written, outcome) = match known {
            None => {
                let request = v1::CreateServiceRequest { spec: Some(spec), request_id: request_id() };
                (api.create_service(request).await?.into_inner().service, v1::ApplyOutcome::Created)
            }
            Some(known) => {
                let (service, version) = (known.id, known.version);
                let request = v1::UpdateServiceRequest {
                    service,
                    version,
                    spec: Some(spec),
                    request_id: request_id(),
                    ..Default::default()
                };
                (api.update_service(request).await?.into_inner().service, v1::ApplyOutcome::Updated)
            }
        };
        let written = written.unwrap_or_default();
        applied.applied_at = applied.applied_at.or(written.updated_at);
        applied.services.push(v1::AppliedService { id: written.id, name, outcome: outcome.into() });
    }
    Ok(applied)
}
