//! Command-line flags for access to registries.

use std::path::PathBuf;

use clap::Args;

use crate::{Mirror, Options};

/// How registries are reached. Proxies are taken from `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`.
#[derive(Args, Clone, Debug, Default)]
pub struct RegistryArguments {
    /// Registry mirror, tried before the registry, as docker.io=mirror.example:5000 or
    /// `docker.io=https://USER:PASSWORD@mirror.example/PATH`; may be repeated or comma-separated.
    #[arg(long, env = "WARREN_REGISTRY_MIRRORS", value_name = "REGISTRY=HOST", value_delimiter = ',', value_parser = mirror)]
    #[arg(hide_env_values = true)]
    pub registry_mirror: Vec<(String, Mirror)>,
    /// Registry or mirror that may be reached over plain HTTP (insecure registry); always allowed for registries on
    /// this machine.
    #[arg(long, env = "WARREN_REGISTRY_PLAIN", value_name = "HOST", value_delimiter = ',')]
    pub registry_plain: Vec<String>,
    /// PEM file of additional CA certificates to trust.
    #[arg(long, env = "WARREN_REGISTRY_CA", value_name = "FILE", value_delimiter = ',')]
    pub registry_ca: Vec<PathBuf>,
}

fn mirror(text: &str) -> Result<(String, Mirror), String> {
    let (registry, host) = text.split_once('=').ok_or("a mirror is REGISTRY=HOST")?;
    Ok((registry.to_owned(), host.parse()?))
}

impl RegistryArguments {
    /// Converts the flags to [`Options`].
    #[must_use]
    pub fn options(&self) -> Options {
        let mut options = Options {
            plain: self.registry_plain.iter().cloned().collect(),
            ca_files: self.registry_ca.clone(),
            ..Options::default()
        };
        for (registry, mirror) in &self.registry_mirror {
            options.mirrors.entry(registry.clone()).or_default().push(mirror.clone());
        }
        options
    }
}
