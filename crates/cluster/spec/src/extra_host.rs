//! Entries that a service adds to `/etc/hosts`.

use std::{net::IpAddr, str::FromStr};

/// Maximum length of a DNS name, in bytes.
const MAX_NAME: usize = 253;

/// An entry like `db=192.0.2.7` or `node=host-gateway`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExtraHost {
    /// The hostname.
    pub name: String,
    /// Its address; `None` stands for the container's node.
    pub address: Option<IpAddr>,
}

/// Why a text is not an [`ExtraHost`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidExtraHost {
    /// It has no `=`.
    #[error("{0:?} is not like NAME=ADDRESS")]
    Form(String),
    /// The part before the `=` is invalid.
    #[error("{0:?} is not a hostname: use up to {MAX_NAME} letters, digits, `.`, `-` and `_`")]
    Name(String),
    /// The part after the `=` is invalid.
    #[error("{0:?} is neither an IP address nor host-gateway")]
    Address(String),
}

impl FromStr for ExtraHost {
    type Err = InvalidExtraHost;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (name, address) = text.split_once('=').ok_or_else(|| InvalidExtraHost::Form(text.to_owned()))?;
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
        if !(1..=MAX_NAME).contains(&name.len()) || !name.bytes().all(is_allowed) {
            return Err(InvalidExtraHost::Name(name.to_owned()));
        }
        let bare = address.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(address);
        let parsed = (address != "host-gateway").then(|| bare.parse()).transpose();
        let address = parsed.map_err(|_| InvalidExtraHost::Address(address.to_owned()))?;
        Ok(Self { name: name.to_owned(), address })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_extra_host_is_one_name_and_one_address() {
        for (text, address) in [("my_db=192.0.2.7", "192.0.2.7"), ("my_db=[::1]", "::1"), ("my_db=host-gateway", "")] {
            assert_eq!(text.parse(), Ok(ExtraHost { name: "my_db".to_owned(), address: address.parse().ok() }));
        }
        for text in ["db", "=::1", "db=", "db=other", "a b=::1", "a\nb=::1", "db=[::1"] {
            assert!(text.parse::<ExtraHost>().is_err(), "{text:?}");
        }
    }
}
