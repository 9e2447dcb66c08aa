//! Parses the user and group that a container runs as.

use std::str::FromStr;

/// A user or group: a numeric ID, or a name from the image's own user and group files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Principal {
    /// Numeric ID.
    Id(u32),
    /// Name.
    Name(String),
}

/// User that a container's first process runs as: "user" or "user:group".
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    /// The user.
    pub user: Principal,
    /// The group; default: the user's own.
    pub group: Option<Principal>,
}

/// Error for a string that is not a valid user.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a user: use a user name or UID, optionally with :GROUP or :GID")]
pub struct InvalidUser(String);

/// Largest user or group ID that container runtimes accept. Code that reads IDs as signed 32-bit integers could turn a
/// larger one into 0, which is root.
pub const MAX_ID: u32 = i32::MAX as u32;

/// Maximum length of a name. Length and characters are those of useradd(8) and adduser, and of names in existing
/// images.
const MAX_NAME: usize = 32;

fn principal(text: &str) -> Option<Principal> {
    if text.bytes().all(|byte| byte.is_ascii_digit()) {
        return text.parse().ok().filter(|id| *id <= MAX_ID).map(Principal::Id);
    }
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-$@+".contains(&byte);
    let well_formed = text.len() <= MAX_NAME && !text.starts_with('-') && text.bytes().all(allowed);
    well_formed.then(|| Principal::Name(text.to_owned()))
}

impl FromStr for User {
    type Err = InvalidUser;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (user, group) = match text.split_once(':') {
            Some((user, group)) => (user, Some(group)),
            None => (text, None),
        };
        let parse = || {
            let group = match group {
                Some(group) => Some(principal(group)?),
                None => None,
            };
            Some(Self { user: principal(user)?, group })
        };
        parse().ok_or_else(|| InvalidUser(text.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_are_accepted_by_name_or_id() {
        let name = |name: &str| Principal::Name(name.to_owned());
        for (text, user, group) in [
            ("0", Principal::Id(0), None),
            ("www-data", name("www-data"), None),
            ("1000:staff", Principal::Id(1000), Some(name("staff"))),
            ("app:7", name("app"), Some(Principal::Id(7))),
        ] {
            assert_eq!(text.parse(), Ok(User { user, group }), "{text}");
        }
        for text in ["", ":", "a:", ":a", "4294967296", "2147483648", "0:2147483648", "a b", "a:b:c", "-a", "../x"] {
            assert!(text.parse::<User>().is_err(), "{text}");
        }
    }
}
