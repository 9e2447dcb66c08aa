//! `warren ingress pause` and `warren ingress resume`.

use warren_proto::v1;

use crate::{
    client::{ClientArguments, qualified},
    error::Error,
    flags,
    objects::ingress,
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
    let is_paused = pause.is_some();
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
    check(&spec, is_paused)?;
    Ok(qualified(&stored.stack, &spec.name))
}

/// Checks that the stored spec has the pause that was sent: managers of earlier versions ignore it without an error.
fn check(stored: &v1::IngressSpec, is_paused: bool) -> Result<(), Error> {
    if is_paused && stored.pause.is_none() {
        let why = "the ingress is not paused: the manager is too old for this command; upgrade all managers";
        return Err(Error::Usage(why.to_owned()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_that_the_manager_ignores_is_an_error() {
        let old = v1::IngressSpec::default();
        let paused = v1::IngressSpec { pause: Some(pbjson_types::Duration::default()), ..Default::default() };
        assert!(check(&old, true).is_err_and(|error| error.to_string().contains("too old")));
        assert!(check(&paused, true).is_ok() && check(&old, false).is_ok());
    }
}
