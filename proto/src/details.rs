//! What an error says to programs: its cause and its invalid fields, as standard details of its gRPC status.

use std::collections::HashMap;

use tonic::{Code, Status};
use tonic_types::{ErrorDetails, FieldViolation, StatusExt as _};

use crate::v1::Cause;

const DOMAIN: &str = "warren.io";
/// Key of the number of violations that a status has no room for.
const OMITTED: &str = "omitted";
/// Bytes for the violations of a status. It travels in headers, which most gRPC libraries limit to 16 KiB.
const ROOM: usize = 5000;
/// Bytes for a message, and for a field's path or description.
const MAX_TEXT: usize = 1200;

/// An invalid field of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Its path, like `spec.ports[0].host_port`.
    pub field: String,
    /// Why it is invalid, for people.
    pub why: String,
    /// Why it is invalid, for programs.
    pub cause: Cause,
}

/// The details of an error.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Details {
    /// Why the call failed.
    pub cause: Cause,
    /// The invalid fields.
    pub violations: Vec<Violation>,
    /// Number of further invalid fields.
    pub omitted: usize,
}

impl From<Cause> for Details {
    fn from(cause: Cause) -> Self {
        Self { cause, ..Self::default() }
    }
}

impl Details {
    /// Reads the details of a status.
    #[must_use]
    pub fn of(status: &Status) -> Self {
        let cause = |reason: &str| Cause::from_str_name(reason).unwrap_or_default();
        let info = status.get_details_error_info().filter(|info| info.domain == DOMAIN);
        let fields = status.get_details_bad_request().into_iter().flat_map(|request| request.field_violations);
        let violations = fields.map(|it| Violation { cause: cause(&it.reason), field: it.field, why: it.description });
        Self {
            cause: info.as_ref().map_or(Cause::Unspecified, |info| cause(&info.reason)),
            violations: violations.collect(),
            omitted: info.and_then(|info| info.metadata.get(OMITTED)?.parse().ok()).unwrap_or(0),
        }
    }

    /// Returns a status with these details: as many violations as fit, and the number of the others.
    #[must_use]
    pub fn status(&self, code: Code, message: &str) -> Status {
        let fields = self.violations.iter().map(|it| FieldViolation {
            reason: if it.cause == Cause::Unspecified { "" } else { it.cause.as_str_name() }.to_owned(),
            ..FieldViolation::new(shortened(&it.field), shortened(&it.why))
        });
        let fitting = fields.scan(ROOM, |room, it| {
            *room = room.checked_sub(it.field.len() + it.description.len() + it.reason.len())?;
            Some(it)
        });
        let fields: Vec<_> = fitting.collect();
        let omitted = self.omitted + self.violations.len() - fields.len();
        let metadata = HashMap::from_iter((omitted > 0).then(|| (OMITTED.to_owned(), omitted.to_string())));
        let mut details = ErrorDetails::with_error_info(self.cause.as_str_name(), DOMAIN, metadata);
        if !fields.is_empty() {
            details.set_bad_request(fields);
        }
        Status::with_error_details(code, shortened(message), details)
    }
}

/// An object that a request names, and that does not exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Missing {
    /// Its kind, like `service`.
    pub kind: String,
    /// Its name or id, as in the request.
    pub name: String,
}

impl Missing {
    /// Reads it from a status.
    #[must_use]
    pub fn of(status: &Status) -> Option<Self> {
        if status.code() != Code::NotFound {
            return None;
        }
        let info = status.get_details_resource_info()?;
        Some(Self { kind: info.resource_type, name: info.resource_name })
    }

    /// Returns the status that reports it.
    #[must_use]
    pub fn status(&self, message: &str) -> Status {
        let details = ErrorDetails::with_resource_info(&self.kind, shortened(&self.name), "", "");
        Status::with_error_details(Code::NotFound, shortened(message), details)
    }
}

/// Leaves out the middle of a long text, which is where errors quote what they refuse.
fn shortened(text: &str) -> String {
    if text.len() <= MAX_TEXT {
        return text.to_owned();
    }
    let [head, tail] = [MAX_TEXT / 2, text.len() - MAX_TEXT / 2].map(|at| text.floor_char_boundary(at));
    format!("{}...{}", &text[..head], &text[tail..])
}
