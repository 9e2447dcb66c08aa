//! How a request can end.

/// How a request has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The response is a success.
    Ok,
    /// The response is an error.
    Failed,
    /// There was no response.
    Unanswered,
    /// There was a response, which cannot be read.
    Answered,
    /// The server does not admit the client: the login or the TLS handshake has failed, or the server is starting.
    Denied,
    /// The response is an error that applications expect. It counts as a success, and in [`super::Rejections`].
    Rejected,
}

impl Ending {
    /// Those that are counted apart, each with its value of the label `result`.
    pub const NAMED: [(Self, &str); 4] =
        [(Self::Ok, "ok"), (Self::Failed, "failed"), (Self::Unanswered, "unanswered"), (Self::Answered, "answered")];

    /// Returns its index in [`super::Requests::counts`].
    #[inline]
    #[must_use]
    pub const fn column(self) -> usize {
        match self {
            Self::Denied => Self::Failed as usize,
            Self::Rejected => Self::Ok as usize,
            _ => self as usize,
        }
    }
}
