//! What an image's configuration declares about the image.

use serde::Deserialize;
use serde_json::Value;

use crate::{Platform, json};

/// The platform, volumes and ports of an image.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Declarations {
    /// Its platform, with the usual name of the architecture.
    pub platform: Platform,
    /// Paths of its VOLUME instructions, sorted.
    pub volumes: Vec<String>,
    /// TCP ports of its EXPOSE instructions, sorted.
    pub tcp_ports: Vec<u16>,
}

impl Declarations {
    /// Parses a configuration. Volumes and ports of an unknown form are ignored.
    ///
    /// # Errors
    ///
    /// A description of the problem, if it is invalid.
    pub fn parse(bytes: &[u8]) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct RawConfiguration {
            #[serde(flatten)]
            platform: Platform,
            #[serde(default)]
            config: Value,
        }
        let RawConfiguration { mut platform, config } =
            json::parse(bytes).map_err(|why| format!("its configuration cannot be read: {why}"))?;
        platform.os.make_ascii_lowercase();
        platform.architecture = warren_spec::architecture(&platform.architecture.to_lowercase()).to_owned();
        let keys = |field: &'static str| config[field].as_object().into_iter().flat_map(|set| set.keys());
        let mut volumes: Vec<_> = keys("volumes").cloned().collect();
        volumes.sort();
        let mut tcp_ports: Vec<u16> =
            keys("exposedports").filter_map(|port| port.trim_end_matches("/tcp").parse().ok()).collect();
        tcp_ports.sort_unstable();
        tcp_ports.dedup();
        Ok(Self { platform, volumes, tcp_ports })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volumes_keep_their_case_and_only_tcp_ports_count() {
        let text = br#"{"OS": "Linux", "architecture": "x86_64", "config": {"Volumes": {"/App_Data": {}, "/v": null},
            "ExposedPorts": {"443/TCP": {}, "80": {}, "80/tcp": {}, "53/udp": {}}}}"#;
        let declared = Declarations::parse(text).expect("valid");
        assert!(declared.platform.runs_on("amd64") && !declared.platform.runs_on("arm64"));
        assert_eq!(declared.volumes, ["/App_Data", "/v"]);
        assert_eq!(declared.tcp_ports, [80, 443]);
        assert_eq!(Declarations::parse(br#"{"config": {"ExposedPorts": []}}"#), Ok(Declarations::default()));
    }
}
