//! Errors of API calls, and their gRPC status codes.

use tonic::{Code, Status};
use warren_proto::{
    details::{Details, Missing, Violation},
    v1::Cause,
};

use crate::{
    blobs::BlobError,
    confinement::{self, Denial},
    messages::validate::Invalid,
    state::Rejection,
    store,
    trust::vault,
};

/// The error of an API call.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A field is invalid.
    #[error(transparent)]
    Invalid(#[from] Invalid),
    /// Fields of several objects are invalid.
    #[error("{}", .0.iter().map(|it| format!("{}: {}", it.field, it.why)).collect::<Vec<_>>().join("; "))]
    InvalidObjects(Vec<Violation>),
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
    /// The join token is for a role that the machine has already.
    #[error("the token is for {what}")]
    TokenRole {
        /// The token's role, for people.
        what: &'static str,
        /// The same for programs.
        cause: Cause,
    },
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
    /// A blob could not be stored or read.
    #[error(transparent)]
    Blob(#[from] BlobError),
    /// The state could not be read or written.
    #[error(transparent)]
    Store(#[from] store::Error),
}

impl Error {
    /// Converts the error of an object's validation. What the container policy forbids is denied to a deployer
    /// instead: the advice to relax the policy would not help it.
    pub(crate) fn invalid_or_denied(invalid: Invalid, label: &str) -> Self {
        match invalid.forbidden_field().and_then(confinement::deny_node_access) {
            Some(denial) => denial.at(label).into(),
            None => invalid.into(),
        }
    }

    /// Makes this the reason why something cannot be done. A denial stays one: clients tell it by its status code.
    pub(crate) fn prevents(self, what: &str) -> Self {
        match self {
            Self::Refused(_) => self,
            _ => Self::Precondition(format!("{what}: {self}")),
        }
    }

    /// Returns the invalid fields. An error about no field in particular is one violation with an empty path.
    pub(crate) fn violations(&self) -> Vec<Violation> {
        let (field, why, cause) = match self {
            Self::InvalidObjects(violations) => return violations.clone(),
            Self::Invalid(invalid) => {
                let violation =
                    |it: &Invalid| Violation { field: it.field.to_string(), why: it.why.clone(), cause: it.cause };
                return invalid.all().map(violation).collect();
            }
            Self::Store(store::Error::Rejected(Rejection::Unknown { field, what })) => {
                (field.as_str(), format!("there is no {what}"), Cause::UnknownReference)
            }
            Self::Store(store::Error::Rejected(Rejection::Invalid { field, why })) => {
                (field.as_str(), why.clone(), Cause::Unspecified)
            }
            Self::Store(store::Error::Rejected(Rejection::PortTaken { .. })) => {
                ("spec.ports", self.to_string(), Cause::PortTaken)
            }
            Self::Store(store::Error::Rejected(Rejection::Claimed(clash))) => {
                (clash.field.as_str(), clash.to_string(), clash.cause())
            }
            _ => ("", self.to_string(), Cause::Unspecified),
        };
        vec![Violation { field: field.to_owned(), why, cause }]
    }

    /// Returns a status with the invalid fields, and the cause of the first one.
    fn with_violations(&self, code: Code, message: &str) -> Status {
        let violations = self.violations();
        let cause = violations.first().map(|first| first.cause).unwrap_or_default();
        Details { cause, violations, omitted: 0 }.status(code, message)
    }
}

impl From<Rejection> for Error {
    fn from(rejection: Rejection) -> Self {
        Self::Store(store::Error::Rejected(rejection))
    }
}

impl From<warren_restic::Error> for Error {
    fn from(error: warren_restic::Error) -> Self {
        match error {
            warren_restic::Error::Invalid(why) => Invalid::new("repository", why).into(),
            other => Self::Precondition(other.to_string()),
        }
    }
}

impl From<Denial> for Error {
    fn from(denial: Denial) -> Self {
        Self::Refused(denial.to_string())
    }
}

/// Converts an error of the store to a gRPC status.
#[must_use]
pub fn status(error: store::Error) -> Status {
    Error::Store(error).into()
}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        let message = error.to_string();
        match error {
            Error::Invalid(_) | Error::InvalidObjects(_) => error.with_violations(Code::InvalidArgument, &message),
            Error::TokenRole { cause, .. } => Details::from(cause).status(Code::FailedPrecondition, &message),
            Error::PageToken | Error::Ambiguous { .. } => Self::invalid_argument(message),
            Error::NotFound { kind, name } => Missing { kind: kind.to_owned(), name }.status(&message),
            Error::Precondition(_) => Self::failed_precondition(message),
            Error::TooOld(_) => Self::out_of_range(message),
            Error::TooOften(_) => Self::resource_exhausted(message),
            Error::Refused(_) | Error::Store(store::Error::Denied(_)) => Self::permission_denied(message),
            Error::Blob(error) => error.into(),
            Error::Vault(_) | Error::Pki(_) => Self::internal(message),
            Error::Store(store::Error::Rejected(Rejection::NameTaken(_))) => Self::already_exists(message),
            Error::Store(store::Error::Rejected(Rejection::Exists(_))) => Self::already_exists(message),
            Error::Store(store::Error::Rejected(Rejection::InUse { .. })) => Self::failed_precondition(message),
            Error::Store(store::Error::Rejected(Rejection::Conflict(_))) => Self::aborted(message),
            Error::Store(store::Error::Rejected(Rejection::NotFound(_))) => Self::not_found(message),
            Error::Store(store::Error::Rejected(Rejection::Unknown { .. } | Rejection::Invalid { .. })) => {
                error.with_violations(Code::InvalidArgument, &message)
            }
            Error::Store(store::Error::Rejected(Rejection::PortTaken { .. })) => {
                error.with_violations(Code::AlreadyExists, &format!("spec.ports: {message}"))
            }
            Error::Store(store::Error::Rejected(Rejection::Claimed(ref clash))) => {
                error.with_violations(Code::AlreadyExists, &format!("{}: {message}", clash.field))
            }
            Error::Store(store::Error::Rejected(Rejection::Exhausted(_))) => Self::resource_exhausted(message),
            Error::Store(store::Error::Encoding(_)) => Self::internal(message),
            Error::Store(store::Error::Raft(warren_raft::Error::TooLarge(_))) => Self::invalid_argument(message),
            Error::Store(store::Error::Raft(
                warren_raft::Error::Membership(_) | warren_raft::Error::Unsupported { .. },
            )) => Self::failed_precondition(message),
            // Nothing was done, and a later leader, or this one in a moment, can do it.
            Error::Store(store::Error::Raft(warren_raft::Error::NotLeader { .. }) | store::Error::Unconverted(_)) => {
                Details::from(Cause::NotLeader).status(Code::Unavailable, &message)
            }
            Error::Store(store::Error::Raft(warren_raft::Error::Unknown)) => {
                Details::from(Cause::OutcomeUnknown).status(Code::Unavailable, &message)
            }
            Error::Store(store::Error::Raft(_)) => Self::unavailable(message),
        }
    }
}
