//! Keeps fields of services from managers of earlier versions, which would ignore them: they would publish a port for
//! loopback on all addresses, and forget `allowFrom`.

use warren_proto::v1;

use crate::{client::ClientArguments, error::Error};

/// The first schema that has `Port.host_ip` and `ServiceSpec.allow_from`.
const SCHEMA: u32 = 17;

/// Fails if a service has one of these fields, and a manager may not know it.
pub(crate) async fn check_supported(client: &ClientArguments, spec: &v1::ServiceSpec) -> Result<(), Error> {
    let what = match spec.ports.iter().find(|port| !port.host_ip.is_empty()) {
        Some(port) => format!("publish a port on {}", port.host_ip),
        None if spec.allow_from.is_empty() => return Ok(()),
        None => "allow clients from other stacks".to_owned(),
    };
    if client.schema().await? < SCHEMA {
        return Err(Error::Usage(format!("service {}: cannot {what} until all managers run this version", spec.name)));
    }
    Ok(())
}
