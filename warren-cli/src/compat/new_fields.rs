//! Keeps fields of services from managers of earlier versions, which would ignore them: they would publish a port for
//! loopback on all addresses, forget `allowFrom`, or run a job as a service.

use warren_proto::{fields, v1};

use crate::{client::ClientArguments, error::Error};

/// The first schema that has these fields.
pub(crate) const SCHEMA: u32 = 17;

/// Fails if a service has one of these fields, and a manager may not know it.
pub(crate) async fn check_supported(client: &ClientArguments, spec: &v1::ServiceSpec) -> Result<(), Error> {
    let (needed, field) = fields::since(spec);
    let what = match spec.ports.iter().find(|port| !port.host_ip.is_empty()) {
        Some(port) if needed <= SCHEMA => format!("publish a port on {}", port.host_ip),
        None if needed <= SCHEMA && !spec.allow_from.is_empty() => "allow clients from other stacks".to_owned(),
        None if needed <= SCHEMA && spec.job.is_some() => "run jobs".to_owned(),
        _ if needed >= SCHEMA => format!("set {}", warren_manifest::camel_case(&field)),
        _ => return Ok(()),
    };
    if client.schema().await? < needed.max(SCHEMA) {
        let name = v1::ObjectName::new(spec.kind(), &spec.name);
        return Err(Error::Usage(format!("{name}: cannot {what} until all managers run this version")));
    }
    Ok(())
}
