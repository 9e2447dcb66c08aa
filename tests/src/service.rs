use std::{net::SocketAddr, path::Path, time::Duration};

use serde_json::Value;

use crate::{
    cli::Cli as _,
    ports::free_port,
    process::until,
    requests::{Outcome, Requests, Target},
    world::{World, image_name},
};

/// Manifest of a service that runs `warren-server`, which listens after a delay and exits immediately on SIGTERM.
#[derive(Clone, Debug)]
pub struct Server {
    /// Service name.
    pub name: &'static str,
    /// Image. It must not have files at `/machine` and `/programs`, where volumes are mounted.
    pub image: String,
    /// Number of containers.
    pub replicas: u32,
    /// Version that each response contains.
    pub version: u32,
    /// Host port.
    pub port: u16,
    /// Delay before the server listens, in milliseconds.
    pub delay_ms: u32,
    /// More environment variables, each preceded by a comma.
    pub env: &'static str,
    /// More lines for the manifest's `spec`.
    pub more: &'static str,
}

impl Server {
    /// A service with `replicas` containers that listen after two seconds.
    #[must_use]
    pub fn new(replicas: u32) -> Self {
        let image = image_name().to_owned();
        Self { name: "api", image, replicas, version: 1, port: free_port(), delay_ms: 2000, env: "", more: "" }
    }

    /// Renders the manifest. The image has no shared libraries: the program uses those of this machine.
    ///
    /// # Panics
    ///
    /// When `warren-server` is not built.
    #[must_use]
    pub fn manifest(&self) -> String {
        let Self { name, image, replicas, version, port, delay_ms, env, more } = self;
        let server = World::binary("warren-server");
        let programs = Path::new(server.get_program()).parent().expect("a directory").display();
        let libraries = "/machine/lib/x86_64-linux-gnu";
        format!(
            "apiVersion: warren.io/v1\nkind: Service\nmetadata: {{name: {name}}}\nspec:\n  image: {image}\n  replicas: {replicas}\n  \
             command: [{libraries}/ld-linux-x86-64.so.2, --library-path, {libraries}, /programs/warren-server]\n  \
             env: {{VERSION: \"{version}\", DELAY_MS: \"{delay_ms}\"{env}}}\n  \
             volumes: [{{source: /usr, target: /machine, readOnly: true}}, \
             {{source: \"{programs}\", target: /programs, readOnly: true}}]\n  \
             ports: [{{containerPort: 8000, hostPort: {port}}}]\n{more}"
        )
    }

    /// Returns the service as JSON.
    ///
    /// # Panics
    ///
    /// When the service does not exist.
    #[must_use]
    pub fn inspect(&self, world: &World) -> Value {
        let shown = world.warren(&["service", "inspect", self.name, "--format", "json"]).succeeded();
        serde_json::from_str(&shown).expect("JSON")
    }
}

/// How a client connects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Connections {
    /// Once for each request.
    New,
    /// Only when the server has closed the connection.
    Kept,
}

/// Clients for every path to a service (published port, virtual address, name),
/// each with new connections per request and with connections that are kept.
#[derive(Debug)]
pub struct ServiceClients(Vec<(String, Requests)>);

impl ServiceClients {
    /// Starts the clients with a pause between requests, and waits until each path has answered 100 requests.
    ///
    /// # Panics
    ///
    /// When the service does not exist.
    #[must_use]
    pub fn start(world: &World, server: &Server, pause: Duration) -> Self {
        Self::with_connections(world, server, pause, &[Connections::New, Connections::Kept])
    }

    /// Like [`Self::start`], but only with these kinds of clients.
    ///
    /// # Panics
    ///
    /// When the service does not exist.
    #[must_use]
    pub fn with_connections(world: &World, server: &Server, pause: Duration, kinds: &[Connections]) -> Self {
        let address = server.inspect(world)["virtualAddresses"][0].as_str().expect("an address").to_owned();
        let targets = [
            ("published port", Target::Address(SocketAddr::from(([127, 0, 0, 1], server.port)))),
            ("virtual address", Target::Address(SocketAddr::new(address.parse().expect("an address"), 8000))),
            ("name", Target::Name(format!("{}.warren", server.name), 8000)),
        ];
        let mut clients = Vec::new();
        for (way, target) in &targets {
            for kind in kinds {
                let keep_alive = *kind == Connections::Kept;
                let connections = if keep_alive { "kept" } else { "new" };
                let requests = Requests::start(target, keep_alive, 2, pause);
                clients.push((format!("{way}, {connections} connections"), requests));
            }
        }
        let load = Self(clients);
        load.wait_for_answers(100);
        load
    }

    /// Waits until each path has answered `times` more requests.
    pub fn wait_for_answers(&self, times: usize) {
        for (way, requests) in &self.0 {
            let before = requests.answered();
            until(&format!("it answers: {way}"), || (requests.answered() >= before + times).then_some(()));
        }
    }

    /// Latest response of each path.
    #[must_use]
    pub fn latest_answers(&self) -> Vec<String> {
        self.0.iter().map(|(_, requests)| requests.last_answer()).collect()
    }

    /// Number of requests answered by the path that has answered the fewest.
    #[must_use]
    pub fn fewest(&self) -> usize {
        self.0.iter().map(|(_, requests)| requests.answered()).min().unwrap_or_default()
    }

    /// Waits for 100 more answers on each path, stops the clients and returns their outcomes.
    #[must_use]
    pub fn stop(self) -> Vec<(String, Outcome)> {
        self.wait_for_answers(100);
        self.0.into_iter().map(|(way, requests)| (way, requests.stop())).collect()
    }

    /// Stops the clients.
    ///
    /// # Panics
    ///
    /// When a request failed.
    pub fn stop_without_loss(self, what: &str) {
        let outcomes = self.stop();
        for (way, outcome) in &outcomes {
            eprintln!("{what}: {way}: {outcome:?}");
        }
        let lost: Vec<_> = outcomes.iter().filter(|(_, outcome)| !outcome.failed.is_empty()).collect();
        assert!(lost.is_empty(), "{what}: {lost:?}");
    }
}
