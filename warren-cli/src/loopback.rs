//! Keeps ports on loopback from managers of earlier versions, which would publish them on all addresses.

use warren_proto::v1;

use crate::{client::ClientArguments, error::Error};

/// The first schema that has `Port.host_ip`.
const SCHEMA: u32 = 17;

/// Fails if a service publishes a port on loopback, and a manager may not know that field.
pub(crate) async fn check_supported(client: &ClientArguments, spec: &v1::ServiceSpec) -> Result<(), Error> {
    let Some(port) = spec.ports.iter().find(|port| !port.host_ip.is_empty()) else { return Ok(()) };
    let info = client.cluster().await?.get_cluster_info(v1::GetClusterInfoRequest {}).await?.into_inner();
    if info.schema < SCHEMA {
        let (name, address) = (&spec.name, &port.host_ip);
        return Err(Error::Usage(format!(
            "service {name}: cannot publish a port on {address} until all managers run this version"
        )));
    }
    Ok(())
}
