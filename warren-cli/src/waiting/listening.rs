//! Checks that the ready services of a plan listen where their visitors are sent.
//!
//! A Compose service becomes ready after a while even if it listens only on loopback or on another port, because its image
//! may declare ports that it never uses.

use warren_proto::v1;

use crate::{client::ClientArguments, error::Error, objects::ingress};

/// Fails if a published port, or one of the ingresses with these ids, leads to a service that listens on none of its ports.
pub(super) async fn check(
    client: &ClientArguments,
    services: &[v1::Service],
    ingresses: &[String],
) -> Result<(), Error> {
    let listed = client.problems().await?.list_problems(v1::ListProblemsRequest::default()).await?.into_inner();
    for problem in listed.problems.into_iter().filter(|problem| problem.kind == "not_listening") {
        let in_stack = services.iter().filter(|service| service.stack == problem.stack);
        let Some(spec) = in_stack.filter_map(|service| service.spec.as_ref()).find(|spec| spec.name == problem.name)
        else {
            continue;
        };
        let is_published = spec.ports.iter().any(|port| port.host_port != 0 && port.protocol() != v1::Protocol::Udp);
        if is_published || is_backend(client, &spec.name, ingresses).await? {
            return Err(Error::NotListening(problem.message));
        }
    }
    Ok(())
}

async fn is_backend(client: &ClientArguments, service: &str, ingresses: &[String]) -> Result<bool, Error> {
    for id in ingresses {
        let spec = ingress::get(client, id.clone()).await?.spec.unwrap_or_default();
        if spec.all_backends().any(|backend| backend.service_name == service) {
            return Ok(true);
        }
    }
    Ok(false)
}
