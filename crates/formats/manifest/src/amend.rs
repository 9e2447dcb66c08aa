//! Sets single fields of a service, job or ingress from their values in a manifest, for formats that embed such fields.

use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use warren_proto::v1;

use crate::{
    ingress::IngressSpec,
    invalid::{self, Invalid, Source},
    service::{JobSpec, ServiceSpec},
    shape::{Shape, to_value},
};

/// Returns the fields of the specs of services, or of jobs.
#[must_use]
pub fn workload_fields(is_job: bool) -> Vec<String> {
    let unset = if is_job { json!(JobSpec::default()) } else { json!(ServiceSpec::default()) };
    unset.as_object().into_iter().flat_map(|fields| fields.keys().cloned()).collect()
}

/// Sets fields of a service or job, other than its mounts. Maps are merged, and other values replaced.
pub fn amend_workload(spec: &mut v1::ServiceSpec, fields: &Value) -> Result<(), Invalid> {
    let amend = if spec.job.is_some() { amended::<JobSpec> } else { amended::<ServiceSpec> };
    let mut changed = amend(spec.clone(), fields)?;
    // A manifest lists tmpfs apart, which would change the positions by which errors name mounts.
    changed.container.get_or_insert_default().mounts = spec.container.take().unwrap_or_default().mounts;
    *spec = v1::ServiceSpec { name: spec.name.clone(), labels: spec.labels.clone(), ..changed };
    Ok(())
}

/// Like [`amend_workload`], for an ingress.
pub fn amend_ingress(spec: &mut v1::IngressSpec, fields: &Value) -> Result<(), Invalid> {
    let changed = amended::<IngressSpec>(spec.clone(), fields)?;
    *spec = v1::IngressSpec { name: spec.name.clone(), labels: spec.labels.clone(), ..changed };
    Ok(())
}

fn amended<T: Shape + Serialize + DeserializeOwned>(proto: T::Proto, fields: &Value) -> Result<T::Proto, Invalid> {
    let mut manifest = to_value(T::write(proto));
    // Parsed by themselves first, which replaces aliases by the names that the manifest has.
    merge(&mut manifest, to_value(parse::<T>(fields)?));
    parse::<T>(&manifest)?.read()
}

/// Reads JSON as YAML, whose parser takes a scalar as the type of its field.
fn parse<T: DeserializeOwned>(value: &Value) -> Result<T, Invalid> {
    let text = serde_saphyr::to_string(value).map_err(|error| error.to_string())?;
    invalid::parse(&Source { file: "-".into(), lines_before: 0, text })
}

fn merge(base: &mut Value, change: Value) {
    match (base, change) {
        (Value::Object(base), Value::Object(change)) => {
            for (key, value) in change {
                merge(base.entry(key).or_insert(Value::Null), value);
            }
        }
        (base, change) => *base = change,
    }
}
