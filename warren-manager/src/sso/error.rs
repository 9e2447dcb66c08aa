//! Why nobody is signed in.

use tonic::Status;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SsoError {
    #[error("the identity provider cannot be used: {0}")]
    Provider(String),
    #[error("the identity provider has refused the sign-in: {0}")]
    Denied(String),
    #[error("the ID token is refused: its signature is not from a key of its provider")]
    UnknownKey,
    #[error("the ID token is refused: {0}")]
    Token(String),
    #[error("no rule admits {name}: {why}")]
    NoRule { name: String, why: String },
}

impl From<SsoError> for Status {
    fn from(error: SsoError) -> Self {
        match error {
            // Not UNAVAILABLE, which clients take for the loss of a manager.
            SsoError::Provider(_) => Self::failed_precondition(error.to_string()),
            _ => Self::permission_denied(error.to_string()),
        }
    }
}
