//! Volumes.

use warren_proto::v1;

use crate::{
    client::{ClientArguments, all_pages, stack_of},
    error::Error,
};

pub(crate) async fn list(client: &ClientArguments) -> Result<Vec<v1::Volume>, Error> {
    let mut api = client.volumes().await?;
    all_pages(async |page_token| {
        let (stack, all_stacks) = (client.stack().to_proto(), client.all_stacks());
        let request = v1::ListVolumesRequest { page_size: 0, page_token, stack, all_stacks };
        let page = api.list_volumes(request).await?.into_inner();
        Ok((page.volumes, page.next_page_token))
    })
    .await
}

/// Returns the problems of a service's volumes that are lost, and have a backup.
pub(crate) async fn losses(client: &ClientArguments, service: &v1::Service) -> Result<Vec<v1::Problem>, Error> {
    let request = v1::ListProblemsRequest { stack: stack_of(&service.stack).to_string() };
    let mut problems = client.problems().await?.list_problems(request).await?.into_inner().problems;
    let mounts = || service.spec.iter().flat_map(|spec| &spec.container).flat_map(|container| &container.mounts);
    problems.retain(|problem| problem.kind == "volume_lost" && mounts().any(|mount| mount.source == problem.name));
    Ok(problems)
}
