//! Checks that ready services listen where their visitors are sent.
//!
//! A Compose service becomes ready after a while even if it listens only on loopback or on another port, because its image
//! may declare ports that it never uses.

use warren_proto::v1;

use crate::{
    client::{ClientArguments, stack_of},
    error::Error,
    objects::ingress,
};

/// Fails if a published port or an ingress leads to one of these services, and it listens on none of its ports.
pub(super) async fn check(client: &ClientArguments, services: &[v1::Service]) -> Result<(), Error> {
    if services.is_empty() {
        return Ok(());
    }
    let listed = client.problems().await?.list_problems(v1::ListProblemsRequest::default()).await?.into_inner();
    for problem in listed.problems.into_iter().filter(|problem| problem.kind == "not_listening") {
        let in_stack = services.iter().filter(|service| service.stack == problem.stack);
        let Some(spec) = in_stack.filter_map(|service| service.spec.as_ref()).find(|spec| spec.name == problem.name)
        else {
            continue;
        };
        let is_published = spec.ports.iter().any(|port| port.host_port != 0 && port.protocol() != v1::Protocol::Udp);
        if is_published || is_backend(&client.in_stack(stack_of(&problem.stack)), &spec.name).await? {
            return Err(Error::NotListening(problem.message));
        }
    }
    Ok(())
}

/// Whether an ingress of the client's stack leads to a service.
async fn is_backend(client: &ClientArguments, service: &str) -> Result<bool, Error> {
    let mut specs = ingress::list(client).await?.into_iter().filter_map(|ingress| ingress.spec);
    Ok(specs.any(|spec| spec.all_backends().any(|backend| backend.service_name == service)))
}
