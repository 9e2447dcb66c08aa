//! Identifies a process in its telemetry by OpenTelemetry resource attributes.

use std::{collections::BTreeMap, sync::OnceLock};

use opentelemetry::KeyValue;
use opentelemetry_sdk::Resource;

static HOST: OnceLock<String> = OnceLock::new();

/// Sets `host.name`, for a process in a container. Call it before any telemetry is started.
pub fn name_host(name: &str) {
    HOST.get_or_init(|| name.to_owned());
}

/// Identity of a process in its telemetry.
#[derive(Clone, Debug)]
pub struct Identity {
    /// `service.name`.
    pub service: &'static str,
    /// `service.instance.id`, which survives restarts.
    pub instance: String,
}

impl Identity {
    /// Returns the resource attributes, including those from OpenTelemetry's variables.
    pub(crate) fn attributes(&self) -> BTreeMap<String, String> {
        self.attributes_with(|variable| std::env::var(variable).ok())
    }

    pub(crate) fn attributes_with(&self, variable: impl Fn(&str) -> Option<String>) -> BTreeMap<String, String> {
        let own = [
            ("service.name", self.service.to_owned()),
            ("service.instance.id", self.instance.clone()),
            ("service.version", env!("CARGO_PKG_VERSION").to_owned()),
            (
                "host.name",
                HOST.get()
                    .cloned()
                    .unwrap_or_else(|| rustix::system::uname().nodename().to_string_lossy().into_owned()),
            ),
        ];
        let mut attributes: BTreeMap<_, _> = own.map(|(key, value)| (key.to_owned(), value)).into();
        let given = variable("OTEL_RESOURCE_ATTRIBUTES").unwrap_or_default();
        let given = given.split(',').filter_map(|pair| pair.split_once('=')).filter(|(key, _)| !key.trim().is_empty());
        let plain = |value: &str| percent_encoding::percent_decode_str(value.trim()).decode_utf8_lossy().into_owned();
        attributes.extend(given.map(|(key, value)| (plain(key), plain(value))));
        if let Some(name) = variable("OTEL_SERVICE_NAME").filter(|name| !name.is_empty()) {
            attributes.insert("service.name".to_owned(), name);
        }
        attributes
    }

    /// Converts it to the SDK's resource.
    pub(crate) fn resource(&self) -> Resource {
        let attributes = self.attributes().into_iter().map(|(key, value)| KeyValue::new(key, value));
        Resource::builder_empty().with_attributes(attributes).build()
    }
}
