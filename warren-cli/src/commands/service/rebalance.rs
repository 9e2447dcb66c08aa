//! `warren service rebalance`

use warren_proto::v1;

use crate::{
    client::ClientArguments,
    error::Error,
    objects::request_id,
    output::{self, say},
    waiting::{self, WaitArguments},
};

pub(super) async fn run(client: &ClientArguments, services: Vec<String>, wait: WaitArguments) -> Result<(), Error> {
    let (mut outcomes, mut rebalanced) = (Vec::new(), Vec::new());
    for service in services {
        match rebalance(client, service).await {
            Ok(service) => rebalanced.push(service),
            Err(error) => outcomes.push(Err(error)),
        }
    }
    outcomes.push(waiting::ready(client, rebalanced, wait).await);
    Error::all(outcomes)
}

async fn rebalance(client: &ClientArguments, service: String) -> Result<v1::Service, Error> {
    let request = v1::RebalanceServiceRequest { service: client.qualify(&service), request_id: request_id() };
    let response = client.services().await?.rebalance_service(request).await?.into_inner();
    let service = response.service.unwrap_or_default();
    let name = service.spec.as_ref().map_or("", |spec| &spec.name);
    let unsuitable = match response.unsuitable_nodes.as_str() {
        "" => String::new(),
        why => format!(" (nodes that can take no more: {})", output::printable(why)),
    };
    let moved: Vec<_> = response.slots.iter().map(|slot| format!("{name}-{slot}")).collect();
    if moved.is_empty() {
        say!("{name} has no container to move{unsuitable}");
    } else {
        say!("{name} rebalancing: moving {}{unsuitable}", moved.join(", "));
    }
    Ok(service)
}
