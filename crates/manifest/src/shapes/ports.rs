//! The ports of a service.

use serde::{Deserialize, Deserializer, de};
use warren_proto::v1;

use super::values::{FromWords, OrWords, or_default};
use crate::{Source, parse, spec};

/// Converts a path like `spec.ports[3].hostPort`, which counts each port of a range, to that of the document's entry.
/// `None` for other paths.
#[must_use]
pub fn path_of_port(path: &str, source: &Source) -> Option<String> {
    #[derive(Deserialize)]
    struct Entries {
        ports: Vec<OrWords<AnyPort>>,
    }

    let (index, rest) = path.strip_prefix("spec.ports[")?.split_once(']')?;
    let entries = spec::<Entries>(source).ok()?.ports.into_iter().enumerate();
    let mut of_each_port = entries.flat_map(|(i, OrWords(AnyPort(ports)))| std::iter::repeat_n(i, ports.len()));
    let entry = of_each_port.nth(index.parse().ok()?)?;
    Some(format!("spec.ports[{entry}]{rest}"))
}

/// An entry of `ports`: a map, a port that is only declared, or the syntax of `--publish`.
#[derive(Clone, Debug)]
pub(super) struct AnyPort(pub(super) parse::Ports);

impl<'de> Deserialize<'de> for AnyPort {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Port::deserialize(deserializer)?.into_proto().map(|port| Self(vec![port])).map_err(de::Error::custom)
    }
}

impl FromWords for AnyPort {
    const EXPECTED: &'static str =
        "a map with containerPort, hostPort, protocol, publishMode and name, or PUBLISHED:TARGET[/PROTOCOL]";

    fn from_words(words: &str) -> Result<Self, String> {
        let (target, protocol) = words.split_once('/').unwrap_or((words, "tcp"));
        if target.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-') {
            return parse::ports(&format!("target={target},protocol={protocol}")).map(Self);
        }
        parse::ports(words).map(Self)
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct Port {
    #[serde(deserialize_with = "or_default")]
    name: String,
    #[serde(deserialize_with = "or_default")]
    container_port: u32,
    #[serde(deserialize_with = "or_default")]
    host_port: u32,
    #[serde(rename = "hostIP", alias = "hostIp")]
    host_ip: Option<String>,
    protocol: Option<Protocol>,
    publish_mode: Option<PublishMode>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Protocol {
    #[serde(alias = "TCP")]
    Tcp,
    #[serde(alias = "UDP")]
    Udp,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
enum PublishMode {
    #[serde(alias = "HOST")]
    Host,
    #[serde(alias = "INGRESS")]
    Ingress,
}

impl Port {
    fn into_proto(self) -> Result<v1::Port, String> {
        Ok(v1::Port {
            name: self.name,
            container_port: self.container_port,
            host_port: self.host_port,
            host_ip: self.host_ip.as_deref().map(parse::host_ip).transpose()?.unwrap_or_default(),
            protocol: match self.protocol {
                Some(Protocol::Udp) => v1::Protocol::Udp,
                Some(Protocol::Tcp) | None => v1::Protocol::Tcp,
            }
            .into(),
            publish_mode: match self.publish_mode {
                Some(PublishMode::Host) => v1::PublishMode::Host,
                Some(PublishMode::Ingress) | None => v1::PublishMode::Ingress,
            }
            .into(),
        })
    }
}
