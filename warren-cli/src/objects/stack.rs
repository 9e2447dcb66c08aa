//! Stacks.

use warren_proto::v1;

use crate::{
    client::{ClientArguments, all_pages},
    error::Error,
};

/// Fetches the client's stack.
pub(crate) async fn get(client: &ClientArguments) -> Result<v1::Stack, Error> {
    let request = v1::GetStackRequest { stack: client.stack().to_string() };
    Ok(client.stacks().await?.get_stack(request).await?.into_inner().stack.unwrap_or_default())
}

pub(crate) async fn list(client: &ClientArguments) -> Result<Vec<v1::Stack>, Error> {
    let mut api = client.stacks().await?;
    all_pages(async |page_token| {
        let request = v1::ListStacksRequest { page_size: 0, page_token };
        let page = api.list_stacks(request).await?.into_inner();
        Ok((page.stacks, page.next_page_token))
    })
    .await
}

/// Says which branch a stack follows, and what has become of its latest commit.
pub(crate) fn following(source: &v1::StackSource) -> String {
    let (branch, commit) = (source.branch.clone().unwrap_or_default(), source.commit.clone().unwrap_or_default());
    match source.failure() {
        Some(failure) => format!("{branch}, whose {commit} {failure}"),
        None => format!("{branch}, and is at {commit}"),
    }
}
