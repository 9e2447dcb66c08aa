//! Ingresses.

use tonic::Status;
use warren_proto::v1::{self, ingresses_client::IngressesClient};

use super::request_id;
use crate::{
    client::{ClientArguments, Connection, all_pages},
    error::Error,
};

pub(crate) async fn get(client: &ClientArguments, ingress: String) -> Result<v1::Ingress, Error> {
    let ingress = client.qualify(&ingress);
    let found = client.ingresses().await?.get_ingress(v1::GetIngressRequest { ingress }).await?.into_inner();
    Ok(found.ingress.unwrap_or_default())
}

/// Sends an ingress with a changed spec to the manager. Fails if it has changed there since it was read. Returns the
/// ingress as the manager stores it.
pub(crate) async fn store(api: &mut IngressesClient<Connection>, changed: v1::Ingress) -> Result<v1::Ingress, Status> {
    let v1::Ingress { id, spec, version, .. } = changed;
    let request = v1::UpdateIngressRequest { ingress: id, spec, version, request_id: request_id() };
    Ok(api.update_ingress(request).await?.into_inner().ingress.unwrap_or_default())
}

/// Sends an ingress like [`store`]. Returns `updated`, or `unchanged` if the spec is the same.
pub(crate) async fn update(
    api: &mut IngressesClient<Connection>,
    changed: v1::Ingress,
) -> Result<&'static str, Status> {
    let version = changed.version;
    let stored = store(api, changed).await?;
    Ok(if stored.version == version { "unchanged" } else { "updated" })
}

pub(crate) async fn list(client: &ClientArguments) -> Result<Vec<v1::Ingress>, Error> {
    let mut api = client.ingresses().await?;
    all_pages(async |page_token| {
        let (stack, all_stacks) = (client.stack().to_proto(), client.all_stacks());
        let request = v1::ListIngressesRequest { page_size: 0, page_token, stack, all_stacks };
        let page = api.list_ingresses(request).await?.into_inner();
        Ok((page.ingresses, page.next_page_token))
    })
    .await
}

/// Returns when the certificate of a host expires; `None` if it has none.
pub(crate) fn certificate_expiry(ingress: &v1::Ingress, host: &str) -> Option<pbjson_types::Timestamp> {
    ingress.host_certificates_not_after.get(host).copied()
}
