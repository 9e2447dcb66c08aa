//! Stacks: the namespaces of services, secrets, configs, volumes, ingresses and certificates.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

const DEFAULT: &str = "default";
/// Separates stack and name. No name of an object contains it.
const SEPARATOR: char = '/';

/// The name of a stack: a DNS label. The stack `default` sorts first.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Stack(String);

/// A text that is not the name of a stack.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a stack's name: use 1 to 63 of a-z, 0-9 and '-', beginning and ending with a letter or digit")]
pub struct InvalidStack(String);

impl Stack {
    /// The stack of objects that name none.
    pub const DEFAULT: Self = Self(String::new());

    /// Whether this is the stack `default`.
    #[must_use]
    pub fn is_default(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns its name.
    #[must_use]
    pub fn as_str(&self) -> &str {
        if self.is_default() { DEFAULT } else { &self.0 }
    }

    /// Returns it as the API's fields `stack` have it: empty for `default`.
    #[must_use]
    pub fn to_proto(&self) -> String {
        self.0.clone()
    }

    /// Returns the *qualified name* of one of its objects, which is unique in the cluster: `prod/db`, or only `db` in
    /// the stack `default`.
    #[must_use]
    pub fn qualify(&self, name: &str) -> String {
        if self.is_default() { name.to_owned() } else { format!("{}{SEPARATOR}{name}", self.0) }
    }

    /// Splits a qualified name. One that does not begin with a stack is in `default`.
    #[must_use]
    pub fn split(qualified: &str) -> (Self, &str) {
        Self::DEFAULT.resolve(qualified)
    }

    /// Returns the stack and the name that `reference` means within this stack: `db` is its own, `prod/db` and
    /// `default/db` name theirs.
    #[must_use]
    pub fn resolve<'a>(&self, reference: &'a str) -> (Self, &'a str) {
        let parts = reference.split_once(SEPARATOR).filter(|(stack, _)| !stack.is_empty());
        parts.and_then(|(stack, name)| Some((stack.parse().ok()?, name))).unwrap_or_else(|| (self.clone(), reference))
    }
}

impl FromStr for Stack {
    type Err = InvalidStack;

    /// Parses a name. The empty text means `default`.
    fn from_str(name: &str) -> Result<Self, InvalidStack> {
        match name {
            "" | DEFAULT => Ok(Self::DEFAULT),
            _ if is_dns_label(name) => Ok(Self(name.to_owned())),
            _ => Err(InvalidStack(name.to_owned())),
        }
    }
}

impl fmt::Display for Stack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// Whether a name is a DNS label in lower case, as those of stacks, services and ingresses are.
#[must_use]
pub fn is_dns_label(name: &str) -> bool {
    (1..=63).contains(&name.len())
        && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
        && !name.starts_with('-')
        && !name.ends_with('-')
}

/// An entry of a service's `allowFrom`: containers of other stacks that may connect to it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AllowedClient {
    /// `*`: those of all stacks.
    Any,
    /// `STACK`: those of a stack.
    Stack(Stack),
    /// `STACK/SERVICE`, or `SERVICE.STACK` as in DNS: those of a service.
    Service(Stack, String),
}

/// A text that is not an entry of `allowFrom`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not STACK, STACK/SERVICE or \"*\"")]
pub struct InvalidAllowedClient(String);

impl AllowedClient {
    /// Whether the containers of this service are among them.
    #[must_use]
    pub fn includes(&self, stack: &Stack, service: &str) -> bool {
        match self {
            Self::Any => true,
            Self::Stack(allowed) => allowed == stack,
            Self::Service(allowed, name) => allowed == stack && name == service,
        }
    }
}

impl FromStr for AllowedClient {
    type Err = InvalidAllowedClient;

    fn from_str(text: &str) -> Result<Self, InvalidAllowedClient> {
        let stack = |name: &str| name.parse().ok().filter(|_| !name.is_empty());
        let as_in_dns = || text.split_once('.').map(|(service, stack)| (stack, service));
        let parsed = match text.split_once(SEPARATOR).or_else(as_in_dns) {
            None if text == "*" => Some(Self::Any),
            None => stack(text).map(Self::Stack),
            Some((of, service)) if is_dns_label(service) => stack(of).map(|of| Self::Service(of, service.to_owned())),
            Some(_) => None,
        };
        parsed.ok_or_else(|| InvalidAllowedClient(text.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::{AllowedClient, Stack};

    fn prod() -> Stack {
        "prod".parse().expect("valid")
    }

    #[test]
    fn only_names_outside_of_default_are_qualified() {
        assert_eq!([prod().qualify("db"), Stack::DEFAULT.qualify("db")], ["prod/db", "db"]);
        assert_eq!(Stack::split("prod/tls.key"), (prod(), "tls.key"));
        assert_eq!(Stack::split("tls.key"), (Stack::DEFAULT, "tls.key"));
    }

    #[test]
    fn a_reference_leaves_its_stack_only_if_it_names_another() {
        assert_eq!(prod().resolve("default/db"), (Stack::DEFAULT, "db"));
        for reference in ["db", "/db", "Staging/db"] {
            assert_eq!(prod().resolve(reference), (prod(), reference));
        }
    }

    #[test]
    fn allowed_clients_are_stacks_or_services() {
        let includes = |entry: &str| entry.parse::<AllowedClient>().map(|entry| entry.includes(&prod(), "web")).ok();
        assert_eq!(["*", "prod", "prod/web", "web.prod"].map(includes), [Some(true); 4]);
        assert_eq!(["default", "web", "prod/db", "staging/web"].map(includes), [Some(false); 4]);
        assert_eq!(["", "/web", "prod/", "prod/*", "a/b/c", "10.0.0.0/8", "Prod"].map(includes), [None; 7]);
    }
}
