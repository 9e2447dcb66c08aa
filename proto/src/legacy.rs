//! Reads from the messages of version 0.1 what later versions send as data.
//!
//! Clients of that version read the same words, so they cannot be changed where they are written.

use tonic::{Code, Status};

use crate::v1::Cause;

/// Returns the cause of a status that has no details.
pub(crate) fn cause(status: &Status) -> Cause {
    let message = status.message();
    match status.code() {
        Code::FailedPrecondition if message.contains(" is not empty") || message.contains(" is mounted by ") => {
            Cause::VolumeOccupied
        }
        Code::Unavailable if message.contains("have been made") => Cause::OutcomeUnknown,
        _ => Cause::Unspecified,
    }
}

/// Returns the cause of an invalid field that names none.
pub(crate) fn field_cause(why: &str) -> Cause {
    if why.starts_with("is not allowed: to allow it, start managers") { Cause::NotAllowed } else { Cause::Unspecified }
}

/// Returns the kind and the name of an object that was not found.
pub(crate) fn missing(message: &str) -> Option<(&str, &str)> {
    message.strip_prefix("there is no ")?.strip_suffix('"')?.split_once(" \"")
}

/// Whether this is the message of a container whose image is being downloaded.
#[must_use]
pub fn is_downloading(message: &str) -> bool {
    message.starts_with("pulling the image: ")
}
