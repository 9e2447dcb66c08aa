//! `warren ingress pause` and `warren ingress resume`.

use crate::{
    client::{ClientArguments, qualified},
    error::Error,
    objects::ingress,
    options::flags,
    output::say,
};

/// Pauses an ingress: its requests wait for up to `longest`.
pub(super) async fn pause(
    client: &ClientArguments,
    ingress: String,
    longest: pbjson_types::Duration,
) -> Result<(), Error> {
    let name = set(client, ingress, Some(longest)).await?;
    say!("{name} paused; to forward its requests again: warren ingress resume {name}");
    Ok(())
}

pub(super) async fn resume(client: &ClientArguments, ingress: String) -> Result<(), Error> {
    let name = set(client, ingress, None).await?;
    say!("{name} resumed");
    Ok(())
}

/// Changes only the pause of an ingress. Returns the ingress's qualified name.
async fn set(
    client: &ClientArguments,
    ingress: String,
    pause: Option<pbjson_types::Duration>,
) -> Result<String, Error> {
    let mut known = ingress::get(client, ingress).await?;
    let spec = known.spec.get_or_insert_default();
    if spec.tcp.is_some() || spec.tls.as_ref().is_some_and(|tls| tls.passthrough) {
        return Err(Error::Usage(format!(
            "ingress {} forwards connections as they are, and cannot be paused",
            spec.name
        )));
    }
    spec.pause = pause;
    let stored = ingress::store(&mut client.ingresses().await?, known).await.map_err(flags::named)?;
    let spec = stored.spec.unwrap_or_default();
    Ok(qualified(&stored.stack, &spec.name))
}
