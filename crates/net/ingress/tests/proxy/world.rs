//! A running ingress for tests.

use std::{
    net::{SocketAddr, TcpListener},
    path::PathBuf,
};

use warren_ingress::{Control, Listeners, control::call};
use warren_proto::v1;

/// A running ingress.
pub(crate) struct World {
    pub(crate) http: SocketAddr,
    pub(crate) https: SocketAddr,
    pub(crate) control: PathBuf,
    /// Further settings of the configuration, for example secrets, and further ingresses.
    pub(crate) settings: v1::IngressConfig,
    /// Duplicate of the HTTP socket, like the real process's stdin.
    _inherited: TcpListener,
    _directory: tempfile::TempDir,
}

/// Starts an ingress.
pub(crate) async fn start() -> World {
    let directory = tempfile::tempdir().expect("a directory");
    let control = directory.path().join("c.sock");
    let listen = || TcpListener::bind("127.0.0.1:0").expect("a port");
    let listeners = Listeners { http: listen(), https: listen() };
    let http = listeners.http.local_addr().expect("an address");
    let https = listeners.https.local_addr().expect("an address");
    let inherited = listeners.http.try_clone().expect("a descriptor");
    let socket = Control::bind(&control).expect("a socket");
    tokio::spawn(async move { warren_ingress::run(listeners, socket).await.expect("it runs") });
    let settings = v1::IngressConfig::default();
    World { http, https, control, settings, _inherited: inherited, _directory: directory }
}

/// Returns a service with ready containers at these addresses, named `NAME-1` and so on.
pub(crate) fn service(name: &str, endpoints: &[SocketAddr]) -> v1::ServiceEntry {
    let endpoint = |(address, slot): (&SocketAddr, u32)| v1::Endpoint {
        slot,
        addresses: vec![address.ip().to_string()],
        healthy: true,
        ..Default::default()
    };
    let endpoints = endpoints.iter().zip(1..).map(endpoint).collect();
    v1::ServiceEntry { name: name.to_owned(), endpoints, ..Default::default() }
}

impl World {
    /// Sends all requests of all hosts to these endpoints.
    pub(crate) async fn forward_to(&self, endpoints: &[SocketAddr]) {
        self.forward_as(endpoints, |_| {}).await;
    }

    /// Like [`Self::forward_to`], with other settings.
    pub(crate) async fn forward_as(&self, endpoints: &[SocketAddr], change: impl FnOnce(&mut v1::IngressSpec)) {
        let port = endpoints[0].port().into();
        let backend = v1::IngressBackend { service_name: "web".to_owned(), port, weight: None };
        let path = v1::IngressPath { path: "/".to_owned(), backend: Some(backend), ..Default::default() };
        let rule = v1::IngressRule { host: String::new(), paths: vec![path] };
        let mut spec = v1::IngressSpec { name: "all".to_owned(), rules: vec![rule], ..Default::default() };
        change(&mut spec);
        self.apply(vec![spec], vec![service("web", endpoints)]).await;
    }

    /// Applies ingresses for these services.
    pub(crate) async fn apply(&self, ingresses: Vec<v1::IngressSpec>, services: Vec<v1::ServiceEntry>) {
        let entry = |spec| v1::IngressEntry { spec: Some(spec), ..Default::default() };
        let config = v1::IngressConfig {
            ingresses: ingresses.into_iter().map(entry).chain(self.settings.ingresses.clone()).collect(),
            services,
            http_port: self.http.port().into(),
            https_port: self.https.port().into(),
            ..self.settings.clone()
        };
        let request = v1::IngressControl { config: Some(config), ..Default::default() };
        let report = call(&self.control, &request).await.expect("it answers");
        assert!(report.problems.is_empty(), "{report:?}");
    }
}
