//! Removes from responses what viewers must not read: the fields with the option `sensitive` or `confidential`.
//!
//! The build generates an implementation of `Redact` for each message that can contain such a field, and
//! [`Method::redact`](crate::Method::redact) for each method that returns one.

use std::collections::BTreeMap;

use prost::{DecodeError, Message};

use crate::v1;

include!(concat!(env!("OUT_DIR"), "/redact.rs"));

/// What a viewer reads in place of a value.
pub const HIDDEN: &str = "(hidden)";

/// The request header, of any value, that asks for the sensitive values in a plan or a history.
pub const SHOW_VALUES: &str = "warren-show-values";

/// Converts an encoded response to the one that a viewer gets.
pub type Redactor = fn(&[u8]) -> Result<Vec<u8>, DecodeError>;

/// A sensitive value, or a message that contains some.
pub(crate) trait Redact {
    fn redact(&mut self);
}

pub(crate) fn redact_encoded<M: Message + Default + Redact>(encoded: &[u8]) -> Result<Vec<u8>, DecodeError> {
    let mut message = M::decode(encoded)?;
    message.redact();
    Ok(message.encode_to_vec())
}

/// Hides the values of a map, empty ones too: that a password is empty is as secret as the password.
fn redact_map(map: &mut BTreeMap<String, String>, except: &[&str]) {
    for (_, value) in map.iter_mut().filter(|(key, _)| !except.contains(&key.as_str())) {
        HIDDEN.clone_into(value);
    }
}

impl Redact for String {
    fn redact(&mut self) {
        if !self.is_empty() {
            HIDDEN.clone_into(self);
        }
    }
}

impl Redact for Vec<u8> {
    fn redact(&mut self) {
        if !self.is_empty() {
            *self = HIDDEN.into();
        }
    }
}

impl Redact for Vec<String> {
    fn redact(&mut self) {
        if !self.is_empty() {
            *self = vec![HIDDEN.to_owned()];
        }
    }
}

/// A difference is as sensitive as the field that its path leads to.
impl Redact for v1::FieldChange {
    fn redact(&mut self) {
        let names: Vec<_> = self.field.split(['.', '[']).filter(|part| !part.ends_with(']')).collect();
        if SENSITIVE_PATHS.iter().any(|path| names.starts_with(path)) {
            (self.before, self.after, self.confidential) = (None, None, true);
        }
    }
}
