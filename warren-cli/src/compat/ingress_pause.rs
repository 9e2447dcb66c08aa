//! Detects that a manager of an earlier version has ignored the pause of an ingress.

use warren_proto::v1;

use crate::error::Error;

/// Checks that the stored spec has the pause that was sent: managers of earlier versions ignore it without an error.
pub(crate) fn check(stored: &v1::IngressSpec, is_paused: bool) -> Result<(), Error> {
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
