//! Certificates.

use tonic::Status;
use warren_proto::v1::{self, certificates_client::CertificatesClient};

use super::request_id;
use crate::{
    client::{ClientArguments, Connection, all_pages},
    error::Error,
};

pub(crate) async fn get(client: &ClientArguments, certificate: String) -> Result<v1::TlsCertificate, Error> {
    let request = v1::GetTlsCertificateRequest { certificate: client.qualify(&certificate) };
    let found = client.certificates().await?.get_tls_certificate(request).await?.into_inner();
    Ok(found.certificate.unwrap_or_default())
}

/// Sends a certificate with a changed spec to the manager. Fails if it has changed there since it was read. Returns
/// `updated`, or `unchanged` if the spec is the same.
pub(crate) async fn update(
    api: &mut CertificatesClient<Connection>,
    changed: v1::TlsCertificate,
) -> Result<&'static str, Status> {
    let v1::TlsCertificate { id, spec, version, .. } = changed;
    let request = v1::UpdateTlsCertificateRequest { certificate: id, spec, version, request_id: request_id() };
    let updated = api.update_tls_certificate(request).await?.into_inner().certificate.unwrap_or_default();
    Ok(if updated.version == version { "unchanged" } else { "updated" })
}

pub(crate) async fn list(client: &ClientArguments) -> Result<Vec<v1::TlsCertificate>, Error> {
    let mut api = client.certificates().await?;
    all_pages(async |page_token| {
        let (stack, all_stacks) = (client.stack().to_proto(), client.all_stacks());
        let request = v1::ListTlsCertificatesRequest { page_size: 0, page_token, stack, all_stacks };
        let page = api.list_tls_certificates(request).await?.into_inner();
        Ok((page.certificates, page.next_page_token))
    })
    .await
}
