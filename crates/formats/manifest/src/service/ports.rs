//! The ports of a service.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use warren_proto::v1;

use crate::{
    invalid::Invalid,
    parse,
    shape::{Field as _, Irregular, Shape, keywords, read_at, shape},
    values::{FromWords, OrWords, scalar},
};

/// Each entry is a map, a port that is only declared, or the syntax of `--publish`, which may be a range.
#[derive(Deserialize, Serialize, JsonSchema)]
#[serde(transparent)]
pub(crate) struct PortList(Vec<OrWords<Port>>);

shape! {
    struct Port for v1::Port, Irregular {
        /// Name for SRV records.
        name: Option<String> => name,
        container_port: Option<u32> => container_port,
        /// Port of the nodes. Default: it is not published.
        host_port: Option<u32> => host_port,
        /// `127.0.0.1` publishes it only to the nodes' own processes.
        #[serde(rename = "hostIP")]
        host_ip | "hostIp": Option<HostIp>,
        protocol: Option<Protocol> => protocol,
        /// Whether all nodes listen (`ingress`, the default), or only those with a container (`host`).
        publish_mode: Option<PublishMode> => publish_mode,
    }
}

scalar!(struct HostIp for String, parse::host_ip, String::from);
keywords! { enum Protocol for v1::Protocol, default Tcp { Tcp = "tcp" | "TCP", Udp = "udp" | "UDP" } }
keywords! {
    enum PublishMode for v1::PublishMode, default Ingress { Host = "host" | "HOST", Ingress = "ingress" | "INGRESS" }
}

impl PortList {
    /// Returns the single ports, each with the index of its entry.
    pub(crate) fn expanded(&self) -> Result<Vec<(usize, v1::Port)>, Invalid> {
        let mut all = Vec::new();
        for (i, entry) in self.0.iter().enumerate() {
            let ports = match entry {
                OrWords::Words(words) => Port::from_words(words).map_err(Invalid::from),
                OrWords::Map(port) => port.read().map(|port| vec![port]),
            };
            all.extend(ports.map_err(|it| it.below(&format!("[{i}]")))?.into_iter().map(|port| (i, port)));
        }
        Ok(all)
    }
}

impl Shape for PortList {
    type Proto = parse::Ports;

    fn read(&self) -> Result<parse::Ports, Invalid> {
        Ok(self.expanded()?.into_iter().map(|(_, port)| port).collect())
    }

    fn write(ports: parse::Ports) -> Option<Self> {
        Some(Self(ports.into_iter().filter_map(Port::write).map(OrWords::Map).collect()))
    }

    fn path(below: &str) -> String {
        Vec::<Port>::path(below)
    }
}

impl Irregular for Port {
    const PATHS: &[(&str, &str)] = &[(".host_ip", ".hostIP")];

    fn read_rest(&self, port: &mut v1::Port) -> Result<(), Invalid> {
        read_at(".hostIP", &self.host_ip).map(|address| port.host_ip = address.unwrap_or_default())
    }

    fn write_rest(&mut self, port: v1::Port) {
        self.host_ip.write_from(&port.host_ip);
    }
}

impl FromWords for Port {
    type Parsed = parse::Ports;
    const EXPECTED: &str =
        "a map with containerPort, hostPort, protocol, publishMode and name, or PUBLISHED:TARGET[/PROTOCOL]";

    fn from_words(words: &str) -> Result<parse::Ports, String> {
        let (target, protocol) = words.split_once('/').unwrap_or((words, "tcp"));
        if target.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-') {
            return parse::ports(&format!("target={target},protocol={protocol}"));
        }
        parse::ports(words)
    }
}
