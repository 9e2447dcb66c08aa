//! The gRPC API `warren.v1`: messages with their canonical JSON encoding, clients and servers. The `.proto` files of
//! this crate contain the documentation.

mod backups;
pub mod details;
mod exec;
pub mod fields;
mod following;
mod objects;
mod overlay;
pub mod pages;
pub mod redaction;

/// Version 1 of the API.
pub mod v1 {
    #![expect(missing_docs, reason = "generated; the .proto files hold the documentation")]
    #![expect(clippy::large_enum_variant, reason = "generated; the large variants are the common ones")]

    tonic::include_proto!("warren.v1");
    include!(concat!(env!("OUT_DIR"), "/warren.v1.serde.rs"));
    include!(concat!(env!("OUT_DIR"), "/confidential.rs"));
}

/// File descriptors for gRPC reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = tonic::include_file_descriptor_set!("descriptors");

/// A method of the API.
#[derive(Clone, Copy, Debug)]
pub struct Method {
    /// The path of its requests, like `/warren.v1.Nodes/ListNodes`.
    pub path: &'static str,
    /// Clients that may call it.
    pub access: v1::Access,
    /// The lowest role with which an operator may call it. Unspecified if `access` is not about operators.
    pub role: v1::OperatorRole,
    /// Rewrites a response for a viewer; `None` if viewers may not call it, or its responses have nothing to hide.
    pub redact: Option<redaction::Redactor>,
    /// Whether its responses are plans or histories, which say how specs change.
    pub has_differences: bool,
    /// Whether each manager answers it from its own data.
    pub local: bool,
    /// Whether it is a change that a client may send again after a lost response.
    pub repeatable: bool,
}

impl Method {
    /// All methods, sorted by path.
    pub const ALL: &'static [Self] = &include!(concat!(env!("OUT_DIR"), "/methods.rs"));

    /// Returns the method with this path.
    #[must_use]
    pub fn of(path: &str) -> Option<&'static Self> {
        Self::ALL.binary_search_by_key(&path, |method| method.path).ok().map(|index| &Self::ALL[index])
    }
}

impl v1::Severity {
    /// Returns its name for people and for labels, like `critical`.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Unspecified => "unknown",
            Self::Info => "info",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

impl v1::ServiceEntry {
    /// Returns the endpoints that get new connections: the ready ones or, with `serve_unready` and while there are none,
    /// all that are not on standby.
    pub fn serving(&self) -> impl Iterator<Item = &v1::Endpoint> {
        let uses_unready = self.serve_unready && !self.endpoints.iter().any(|endpoint| endpoint.healthy);
        self.endpoints.iter().filter(move |endpoint| endpoint.healthy || (uses_unready && endpoint.weight != Some(0)))
    }

    /// Returns the endpoints that get the clients of ingresses and published ports. These wait for a ready one while that
    /// is on its way: only peers may need a container before.
    pub fn serving_visitors(&self) -> impl Iterator<Item = &v1::Endpoint> {
        let is_awaited = self.is_awaited();
        self.serving().filter(move |_| !is_awaited)
    }

    /// Whether clients wait whenever no container is ready.
    pub fn lets_clients_wait(&self) -> bool {
        self.is_woken_by_clients() || (self.is_expected && self.refusal.is_empty())
    }

    /// Whether no container is ready, and clients wait for one.
    pub fn is_awaited(&self) -> bool {
        self.lets_clients_wait() && !self.endpoints.iter().any(|endpoint| endpoint.healthy)
    }

    /// Whether even its peers wait, because there is no container to send them to.
    pub fn holds_all_clients(&self) -> bool {
        self.lets_clients_wait() && self.serving().next().is_none()
    }

    /// Whether a client that waits must be reported, because no container may come otherwise.
    pub fn is_woken_by_clients(&self) -> bool {
        self.scaling_duty() == v1::ScalingDuty::HoldClients
    }

    /// Whether it sleeps when it is idle.
    pub fn may_sleep(&self) -> bool {
        self.scaling_duty() >= v1::ScalingDuty::ReportIdleness
    }
}

impl v1::Port {
    /// Whether it is published on all addresses.
    #[must_use]
    pub fn is_public(&self) -> bool {
        self.host_port != 0 && self.host_ip.is_empty()
    }
}

impl v1::Endpoint {
    /// Returns this endpoint's counterpart of its service's port; `None` if there is none. They differ if the service
    /// has changed since the container was created: the counterpart has the same published port or, if that is 0, the
    /// same name.
    #[must_use]
    pub fn port<'a>(&'a self, of_service: &'a v1::Port) -> Option<&'a v1::Port> {
        let Some(own) = &self.own_ports else { return Some(of_service) };
        let is_alike = |own: &&v1::Port| {
            let same = match of_service.host_port {
                0 => own.name == of_service.name,
                published => own.host_port == published,
            };
            same && (own.protocol() == v1::Protocol::Udp) == (of_service.protocol() == v1::Protocol::Udp)
        };
        own.ports.iter().find(is_alike)
    }
}

impl v1::IngressPath {
    /// Returns the services that get its requests: `backend`, or those of `backends`.
    pub fn all_backends(&self) -> impl Iterator<Item = &v1::IngressBackend> {
        self.backend.iter().chain(&self.backends)
    }
}

impl v1::IngressSpec {
    /// Returns the services that get its requests or TCP connections, once for each path. Mirrors and the service of
    /// `forward_auth` are not among them.
    pub fn all_backends(&self) -> impl Iterator<Item = &v1::IngressBackend> {
        let of_paths = self.rules.iter().flat_map(|rule| &rule.paths).flat_map(v1::IngressPath::all_backends);
        of_paths.chain(self.tcp.iter().flat_map(|tcp| &tcp.backends))
    }

    /// Whether clients need a password, a certificate or another service's consent.
    #[must_use]
    pub fn asks_for_credentials(&self) -> bool {
        let asks_for_certificate = self.tls.as_ref().is_some_and(|tls| !tls.client_ca_secret.is_empty());
        asks_for_certificate || !self.basic_auth_secret.is_empty() || self.forward_auth.is_some()
    }

    /// Whether it keeps some clients out, by their credentials or their address.
    #[must_use]
    pub fn has_guard(&self) -> bool {
        self.asks_for_credentials() || !self.allowed_clients.is_empty() || !self.denied_clients.is_empty()
    }

    /// Returns the host at which it serves the shared web UI, if it does.
    #[must_use]
    pub fn ui_host(&self) -> Option<&str> {
        self.rules.iter().find(|rule| rule.paths.iter().any(|path| path.web_ui)).map(|rule| rule.host.as_str())
    }
}
