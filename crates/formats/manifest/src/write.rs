//! Converts objects to manifests that `apply` can read, without default values.

use serde::Serialize;
use serde_json::{Value, json};
use warren_proto::v1::{self, object::Spec as Object};

use crate::{
    data::{CertificateSpec, SecretSpec, VolumeSpec},
    head::{API_VERSIONS, Metadata, kind_name},
    ingress::IngressSpec,
    service::{JobSpec, ServiceSpec},
    shape::{Field as _, Shape, to_value},
    values::Pairs,
};

/// An error of the YAML writer.
pub type Unwritable = serde_saphyr::SerializeError;

/// Formats a time in UTC as RFC 3339, with a precision of one second.
pub fn time(time: &pbjson_types::Timestamp) -> String {
    let at = time::OffsetDateTime::from_unix_timestamp(time.seconds).unwrap_or(time::OffsetDateTime::UNIX_EPOCH);
    at.format(&time::format_description::well_known::Rfc3339).unwrap_or_default()
}

/// Writes an object as a YAML document. It names no stack, so it can be applied to any.
pub fn to_yaml(object: &Object) -> Result<String, Unwritable> {
    serde_saphyr::to_string(&manifest(object, ""))
}

/// Converts a service to a manifest. `status`, which `apply` ignores, has the observed state.
pub fn manifest_of(service: &v1::Service) -> Value {
    let mut manifest = manifest(&Object::Service(service.spec.clone().unwrap_or_default()), &service.stack);
    let status = service.status.unwrap_or_default();
    manifest["status"] = json!({
        "id": service.id,
        "version": service.version,
        "revision": service.revision,
        "createdAt": service.created_at.as_ref().map(time),
        "updatedAt": service.updated_at.as_ref().map(time),
        "virtualAddresses": service.virtual_addresses,
        "desired": status.desired,
        "running": status.running,
        "ready": status.ready,
        "imageDigest": service.spec.as_ref().and_then(|spec| Some(&spec.container.as_ref()?.image_digest)),
    });
    if let Some(deployment) = &service.deployment {
        manifest["status"]["deployment"] = json!(deployment);
    }
    manifest
}

/// Converts a job to a manifest. `status`, which `apply` ignores, has the observed state.
pub fn manifest_of_job(job: &v1::Job) -> Value {
    let mut manifest = manifest(&Object::Service(job.spec.clone().unwrap_or_default()), &job.stack);
    manifest["status"] = to_value(json!({
        "id": job.id,
        "version": job.version,
        "createdAt": job.created_at.as_ref().map(time),
        "updatedAt": job.updated_at.as_ref().map(time),
        "nextRunAt": job.next_run_at.as_ref().map(time),
        "runs": job.runs,
    }));
    manifest
}

/// Converts an ingress to a manifest. `status`, which `apply` ignores, has the observed state.
pub fn manifest_of_ingress(ingress: &v1::Ingress) -> Value {
    let mut manifest = manifest(&Object::Ingress(ingress.spec.clone().unwrap_or_default()), &ingress.stack);
    manifest["status"] = to_value(json!({
        "id": ingress.id,
        "version": ingress.version,
        "createdAt": ingress.created_at.as_ref().map(time),
        "updatedAt": ingress.updated_at.as_ref().map(time),
        "problems": ingress.problems,
        "certificateRetryAt": ingress.certificate_retry_at.as_ref().map(time),
        "certificateNotAfter": ingress.certificate_not_after.as_ref().map(time),
    }));
    manifest
}

fn manifest(object: &Object, stack: &str) -> Value {
    fn written<T: Shape + Serialize>(proto: &T::Proto) -> Value {
        to_value(T::write(proto.clone()))
    }

    let (spec, labels) = match object {
        Object::Service(it) if it.job.is_some() => (written::<JobSpec>(it), &it.labels),
        Object::Service(it) => (written::<ServiceSpec>(it), &it.labels),
        Object::Secret(it) => (written::<SecretSpec>(it), &it.labels),
        Object::Volume(it) => (written::<VolumeSpec>(it), &it.labels),
        Object::Ingress(it) => (written::<IngressSpec>(it), &it.labels),
        Object::Certificate(it) => (written::<CertificateSpec>(it), &it.labels),
        Object::External(_) => (json!({"external": true}), &Pairs::new()),
    };
    let mut metadata = Metadata { name: object.name().name, ..Metadata::default() };
    metadata.stack.write_from(&stack.to_owned());
    metadata.labels.write_from(labels);
    let kind = kind_name(object.name().kind());
    json!({"apiVersion": API_VERSIONS[0], "kind": kind, "metadata": to_value(metadata), "spec": spec})
}

#[cfg(test)]
mod tests;
