//! Managers.

use warren_proto::v1;

use crate::error::Error;

/// Returns the number of a manager, given by its number or hostname.
pub(crate) fn numbered(info: &v1::GetClusterInfoResponse, named: &str) -> Result<u64, Error> {
    if let Ok(id) = named.parse() {
        return Ok(id);
    }
    let mut on_it = info.managers.iter().chain(&info.awaited).filter(|manager| manager.hostname == named);
    match (on_it.next(), on_it.next()) {
        (Some(only), None) => Ok(only.id),
        (None, _) => Err(Error::NoSuchManager(named.to_owned())),
        (Some(_), Some(_)) => Err(Error::SeveralManagers(named.to_owned())),
    }
}
