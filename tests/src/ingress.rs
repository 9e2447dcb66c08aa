use std::{
    net::TcpListener,
    os::fd::OwnedFd,
    path::PathBuf,
    time::{Duration, Instant},
};

use warren_ingress::control::call;
use warren_proto::v1;

use crate::{
    ports::free_port,
    process::{Process, until},
    world::World,
};

/// Length of the queue of connections that are not accepted yet, as the agent sets it.
const BACKLOG: i32 = 1024;

/// A `warren-ingress` without an agent. It forwards all requests to one server on this machine.
#[derive(Debug)]
pub struct Ingress {
    /// The program.
    pub process: Process,
    /// Ports for HTTP and HTTPS.
    pub ports: [u16; 2],
    /// The configuration that it was started with.
    pub config: v1::IngressConfig,
    control: PathBuf,
}

impl Ingress {
    /// Starts it as the agent does: it inherits the listening sockets, and gets its configuration over its control
    /// socket. `backend` is the server's port, `certificate` the certificate and private key for HTTPS in PEM.
    #[must_use]
    pub fn start(world: &World, backend: u16, certificate: &str) -> Self {
        let ports = [free_port(), free_port()];
        let sockets = ports.map(|port| {
            let socket = TcpListener::bind(("127.0.0.1", port)).expect("a free port");
            // Replaces the shorter queue of the standard library.
            rustix::net::listen(&socket, BACKLOG).expect("it listens");
            OwnedFd::from(socket)
        });
        let name = format!("ingress-{backend}");
        let control = world.path(&format!("{name}.sock"));
        let mut command = World::binary("warren-ingress");
        command.arg("--control").arg(&control);
        let process = Process::start_with_sockets(&name, &mut command, sockets, world.directory.path());

        let backend = v1::IngressBackend { service_name: "web".to_owned(), port: backend.into(), weight: None };
        let path = v1::IngressPath { path: "/".to_owned(), backend: Some(backend), ..Default::default() };
        let spec = v1::IngressSpec {
            name: "all".to_owned(),
            rules: vec![v1::IngressRule { host: String::new(), paths: vec![path] }],
            tls: Some(v1::IngressTls { secret_name: "tls".to_owned(), allow_http: true, ..Default::default() }),
            ..Default::default()
        };
        let endpoint = v1::Endpoint { addresses: vec!["127.0.0.1".to_owned()], healthy: true, ..Default::default() };
        let web = v1::ServiceEntry { name: "web".to_owned(), endpoints: vec![endpoint], ..Default::default() };
        let config = v1::IngressConfig {
            ingresses: vec![v1::IngressEntry { spec: Some(spec), ..Default::default() }],
            services: vec![web],
            secrets: [("tls".to_owned(), certificate.as_bytes().to_vec())].into(),
            http_port: ports[0].into(),
            https_port: ports[1].into(),
            ..Default::default()
        };
        let ingress = Self { process, ports, config, control };
        ingress.configure(ingress.config.clone());
        ingress
    }

    /// Replaces its configuration, which must have no problems. Returns the time from encoding the request to the
    /// answer.
    pub fn configure(&self, config: v1::IngressConfig) -> Duration {
        let request = v1::IngressControl { config: Some(config), ..Default::default() };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let (report, took) = until("the ingress answers", || {
            let began = Instant::now();
            Some((runtime.block_on(call(&self.control, &request)).ok()?, began.elapsed()))
        });
        assert!(report.problems.is_empty(), "{:?}", report.problems);
        took
    }
}
