//! Exports spans that another process of this machine has recorded. That process needs neither the collector's address
//! nor its credentials.

use std::sync::Arc;

use opentelemetry_proto::{
    tonic::{
        resource::v1::Resource,
        trace::v1::{ResourceSpans, ScopeSpans, Span},
    },
    transform::common::tonic::ResourceAttributesWithSchema,
};
use prost::Message as _;
use tokio_util::sync::CancellationToken;

use crate::{
    exports::TRACES,
    identity::Identity,
    otlp::{InvalidEndpoint, Signal, client::Client, settings::Settings},
    signals::Exporter,
};

/// Maximum number of spans in one request: the default limit of collectors is 4 MiB.
const MAX_BATCH: usize = 512;

/// Exports the spans of another process.
#[derive(Debug)]
pub struct Relay {
    exporter: Arc<Exporter>,
    resource: Resource,
    /// An export in progress holds another reference.
    exporting: Arc<()>,
}

impl Relay {
    /// Creates a relay for the process with this identity. Must be called within tokio.
    ///
    /// # Errors
    ///
    /// When a certificate or a file with headers cannot be used.
    pub fn new(identity: &Identity, settings: &Settings) -> Result<Self, InvalidEndpoint> {
        let client = Client::new(Signal::Traces, settings)?;
        let exporter = Arc::new(Exporter::new(client, &TRACES, &CancellationToken::new()));
        let attributes = ResourceAttributesWithSchema::from(&identity.resource()).attributes.0;
        Ok(Self { exporter, resource: Resource { attributes, ..Default::default() }, exporting: Arc::default() })
    }

    /// Whether no export is in progress. While one is, callers should leave further spans in the process that recorded
    /// them.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        Arc::strong_count(&self.exporting) == 1
    }

    /// Exports spans in the background. They are encoded as an `opentelemetry.proto.trace.v1.ScopeSpans`.
    pub fn export(&self, encoded: &[u8]) {
        let scope = match ScopeSpans::decode(encoded) {
            Ok(scope) => scope,
            Err(error) => {
                tracing::warn!(%error, "the spans of another process cannot be read");
                return;
            }
        };
        let request = |spans: &[Span]| ResourceSpans {
            resource: Some(self.resource.clone()),
            scope_spans: vec![ScopeSpans { scope: scope.scope.clone(), spans: spans.to_vec(), ..Default::default() }],
            ..Default::default()
        };
        let requests: Vec<_> = scope.spans.chunks(MAX_BATCH).map(request).collect();
        let (exporter, exporting) = (Arc::clone(&self.exporter), Arc::clone(&self.exporting));
        tokio::spawn(async move {
            for request in requests {
                // A failure has been counted and logged.
                let _ = exporter.send_spans(vec![request]).await;
            }
            drop(exporting);
        });
    }
}
