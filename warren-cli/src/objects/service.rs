//! Services.

use warren_proto::{fields, v1};

use crate::{
    client::{ClientArguments, all_pages, qualified},
    error::Error,
    output,
};

pub(crate) async fn get(client: &ClientArguments, service: &str) -> Result<v1::Service, Error> {
    let request = v1::GetServiceRequest { service: client.qualify(service), applied: false };
    Ok(client.services().await?.get_service(request).await?.into_inner().service.unwrap_or_default())
}

pub(crate) async fn list(client: &ClientArguments) -> Result<Vec<v1::Service>, Error> {
    let mut api = client.services().await?;
    all_pages(async |page_token| {
        let (stack, all_stacks) = (client.stack().to_proto(), client.all_stacks());
        let request = v1::ListServicesRequest { page_size: 0, page_token, stack, all_stacks };
        let page = api.list_services(request).await?.into_inner();
        Ok((page.services, page.next_page_token))
    })
    .await
}

/// Warns if the containers of a service run different images under one name.
pub(crate) fn warn_of_mixed_images(service: &v1::Service) {
    if let Some(v1::ServiceSpec { name, .. }) = &service.spec
        && service.status.unwrap_or_default().mixed_images
    {
        let name = qualified(&service.stack, name);
        output::warn(&format!("{name} runs different images under one name (`warren service ps {name}`)"));
    }
}

/// Accounts for the slots that are neither ready nor missing, like ` (2 completed)`.
pub(crate) fn uncounted(status: &v1::ServiceStatus) -> String {
    match (status.completed, status.unknown) {
        (0, 0) => String::new(),
        (completed, 0) => format!(" ({completed} completed)"),
        (0, unknown) => format!(" ({unknown} unknown)"),
        (completed, unknown) => format!(" ({completed} completed, {unknown} unknown)"),
    }
}

/// Formats a port, like `http 8080:80/tcp`.
pub(crate) fn port(port: &v1::Port) -> String {
    let protocol = if port.protocol() == v1::Protocol::Udp { "udp" } else { "tcp" };
    let mode = if port.publish_mode() == v1::PublishMode::Host { " (mode host)" } else { "" };
    let published = if port.host_port == 0 { String::new() } else { format!("{}:", port.host_port) };
    let name = if port.name.is_empty() { String::new() } else { format!("{} ", port.name) };
    let address = if port.host_ip.is_empty() { String::new() } else { format!("{}:", port.host_ip) };
    format!("{name}{address}{published}{}/{protocol}{mode}", port.container_port)
}

/// Returns the request that replaces the spec of a service, unless that has changed since `known` was read.
pub(crate) fn update_request(known: &v1::Service, spec: v1::ServiceSpec) -> v1::UpdateServiceRequest {
    // The manager keeps the fields of later schemas that a request lacks. This one may remove any that `known` has.
    let (schema, _) = fields::since(&known.spec.clone().unwrap_or_default());
    v1::UpdateServiceRequest {
        service: known.id.clone(),
        spec: Some(spec),
        version: known.version,
        request_id: super::request_id(),
        restart: false,
        schema,
    }
}

/// Changes a service's spec, unless `change` leaves it as it is. Fails if another client changes it meanwhile.
pub(crate) async fn edit(
    client: &ClientArguments,
    service: &str,
    change: impl Fn(&mut v1::ServiceSpec),
) -> Result<(), Error> {
    let known = get(client, service).await?;
    let mut spec = known.spec.clone().unwrap_or_default();
    change(&mut spec);
    if known.spec.as_ref() != Some(&spec) {
        client.services().await?.update_service(update_request(&known, spec)).await?;
    }
    Ok(())
}
