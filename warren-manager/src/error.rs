//! Errors of API calls, and their gRPC status codes.

use tonic::Status;

use crate::{messages::validate::Invalid, store, trust::vault};

/// The error of an API call.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A field is invalid.
    #[error(transparent)]
    Invalid(#[from] Invalid),
    /// The object does not exist.
    #[error("there is no {kind} {name:?}")]
    NotFound {
        /// The kind of object, such as `service`.
        kind: &'static str,
        /// The name or id in the request.
        name: String,
    },
    /// The name is a prefix of several ids.
    #[error("{name:?} is a prefix of several {kind} IDs: give more characters")]
    Ambiguous {
        /// The kind of object, such as `service`.
        kind: &'static str,
        /// The name or id in the request.
        name: String,
    },
    /// The current state does not allow the request.
    #[error("{0}")]
    Precondition(String),
    /// The caller exceeds a rate limit.
    #[error("{0}")]
    TooOften(String),
    /// The caller is not permitted to do this.
    #[error("{0}")]
    Refused(String),
    /// A key or certificate is invalid or could not be created.
    #[error(transparent)]
    Pki(#[from] warren_pki::Error),
    /// The page token is invalid.
    #[error("page_token: is invalid for this list request")]
    PageToken,
    /// The changes since this revision are no longer stored.
    #[error("changes since revision {0} are no longer known: list again and watch from there")]
    TooOld(u64),
    /// A secret could not be encrypted or decrypted.
    #[error(transparent)]
    Vault(#[from] vault::Error),
    /// The state could not be read or written.
    #[error(transparent)]
    Store(#[from] store::Error),
}

/// Converts an error of the store to a gRPC status.
#[must_use]
pub fn status(error: store::Error) -> Status {
    Error::Store(error).into()
}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        use crate::state::Rejection;

        let message = error.to_string();
        match error {
            Error::Invalid(_) | Error::PageToken | Error::Ambiguous { .. } => Self::invalid_argument(message),
            Error::NotFound { .. } => Self::not_found(message),
            Error::Precondition(_) => Self::failed_precondition(message),
            Error::TooOld(_) => Self::out_of_range(message),
            Error::TooOften(_) => Self::resource_exhausted(message),
            Error::Refused(_) => Self::permission_denied(message),
            Error::Vault(_) | Error::Pki(_) => Self::internal(message),
            Error::Store(store::Error::Rejected(Rejection::NameTaken(_))) => Self::already_exists(message),
            Error::Store(store::Error::Rejected(Rejection::Exists(_))) => Self::already_exists(message),
            Error::Store(store::Error::Rejected(Rejection::InUse { .. })) => Self::failed_precondition(message),
            Error::Store(store::Error::Rejected(Rejection::Conflict(_))) => Self::aborted(message),
            Error::Store(store::Error::Rejected(Rejection::NotFound(_))) => Self::not_found(message),
            Error::Store(store::Error::Rejected(Rejection::Unknown { .. })) => Self::invalid_argument(message),
            Error::Store(store::Error::Rejected(Rejection::PortTaken { .. })) => {
                Self::already_exists(format!("spec.ports: {message}"))
            }
            Error::Store(store::Error::Rejected(Rejection::Exhausted(_))) => Self::resource_exhausted(message),
            Error::Store(store::Error::Encoding(_)) => Self::internal(message),
            Error::Store(store::Error::Raft(warren_raft::Error::TooLarge(_))) => Self::invalid_argument(message),
            Error::Store(store::Error::Raft(
                warren_raft::Error::Membership(_) | warren_raft::Error::Unsupported { .. },
            )) => Self::failed_precondition(message),
            Error::Store(store::Error::Raft(_)) => Self::unavailable(message),
        }
    }
}
