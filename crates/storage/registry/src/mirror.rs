//! The address of a mirror.

use std::str::FromStr;

use percent_encoding::percent_decode_str;
use reqwest::Url;

use crate::Credentials;

/// A mirror of a registry: `[http[s]://][USER:PASSWORD@]HOST[:PORT][/PATH]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mirror {
    pub(crate) host: String,
    /// Whether it is reached over plain HTTP; `None` if its address has no scheme.
    pub(crate) plain: Option<bool>,
    pub(crate) credentials: Credentials,
    /// Without slashes at its ends.
    path: String,
}

impl Mirror {
    /// Returns the paths below which it may have repositories, in the order in which to try them.
    pub(crate) fn roots(&self) -> Vec<String> {
        match self.path.as_str() {
            "" => vec!["v2".to_owned()],
            path if path.split('/').any(|segment| segment == "v2") => vec![path.to_owned()],
            // What such a path means to containerd, and what it means to Podman and skopeo.
            path => vec![format!("{path}/v2"), format!("v2/{path}")],
        }
    }
}

impl FromStr for Mirror {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (plain, rest) = match text.split_once("://") {
            Some(("http", rest)) => (Some(true), rest),
            Some(("https", rest)) => (Some(false), rest),
            Some((scheme, _)) => return Err(format!("{scheme}:// is neither http:// nor https://")),
            None => (None, text),
        };
        let (credentials, rest) = match rest.rsplit_once('@') {
            Some((pair, rest)) => {
                let pair = Credentials::pair(&percent_decode_str(pair).decode_utf8_lossy());
                (pair.ok_or("the part before @ is not USER:PASSWORD")?, rest)
            }
            None => (Credentials::Anonymous, rest),
        };
        let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
        Url::parse(&format!("https://{host}")).map_err(|error| format!("its host is invalid: {error}"))?;
        Ok(Self { host: host.to_owned(), plain, credentials, path: path.trim_matches('/').to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mirrors_may_have_a_path_and_a_password() {
        let parse = |text: &str| text.parse::<Mirror>().expect(text);
        assert_eq!(parse("https://m.example/").roots(), ["v2"]);
        assert_eq!(parse("m.example/v2/hub/").roots(), ["v2/hub"]);
        assert_eq!(parse("m.example/hub").roots(), ["hub/v2", "v2/hub"]);
        let mirror = parse("http://robot$a:p@s/s%2C@m.example:5000/hub");
        assert_eq!((mirror.host.as_str(), mirror.plain), ("m.example:5000", Some(true)));
        assert_eq!(Some(mirror.credentials), Credentials::pair("robot$a:p@s/s,"));
        for invalid in ["", "ftp://m.example", "ann@m.example", "m.example:port"] {
            assert!(invalid.parse::<Mirror>().is_err(), "{invalid}");
        }
    }
}
