//! Sessions, and the settings of single sign-on.

use warren_proto::v1;

use crate::{client::ClientArguments, error::Error};

pub(crate) async fn settings(client: &ClientArguments) -> Result<v1::GetSignInSettingsResponse, Error> {
    Ok(client.sign_in().await?.get_sign_in_settings(v1::GetSignInSettingsRequest {}).await?.into_inner())
}

pub(crate) async fn list(client: &ClientArguments) -> Result<Vec<v1::Session>, Error> {
    Ok(client.sign_in().await?.list_sessions(v1::ListSessionsRequest {}).await?.into_inner().sessions)
}

pub(crate) async fn end(client: &ClientArguments, ids: Vec<String>) -> Result<(), Error> {
    // The managers take only small requests for this service.
    for some in ids.chunks(500) {
        client.sign_in().await?.end_sessions(v1::EndSessionsRequest { ids: some.to_vec() }).await?;
    }
    Ok(())
}

/// Describes a role with its stacks, like `deployer of blog, shop`.
pub(crate) fn grant(role: v1::OperatorRole, stacks: &[String]) -> String {
    let role = role.as_str_name().trim_start_matches("OPERATOR_ROLE_").to_lowercase();
    if stacks.is_empty() { role } else { format!("{role} of {}", stacks.join(", ")) }
}
