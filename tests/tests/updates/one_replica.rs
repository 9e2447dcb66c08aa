//! The usual service: one replica with a volume, whose old container must stop before the new one starts.

mod gitea;
mod last_good;
mod preparation;
mod waiting;

use std::{net::SocketAddr, time::Duration};

use serde_json::{Value, json};
use warren_tests::{Cli as _, Output, Requests, Target, World, until};

use crate::compose::Project;

/// It runs `$BEFORE`, listens, and answers with its version. For each request it runs `$ANSWER`, which may set `status`.
const COMPOSE: &str = r#"
services:
  app:
    image: $IMAGE
    init: true
    ports: ["8080:80"]
    volumes: [data:/data]
    command:
      - sh
      - -c
      - |
        trap 'echo stop $VERSION >>/data/log; exit' TERM
        echo start $VERSION >>/data/log
        mkdir -p /tmp/www/cgi-bin; cd /tmp/www
        cat >cgi-bin/index.cgi <<'END'
        #!/bin/sh
        $ANSWER
        printf "Status: $${status:-200} So\r\nContent-Length: 1\r\n\r\n$VERSION"
        END
        chmod +x cgi-bin/index.cgi
        $BEFORE
        httpd -f -p 80 & wait $$!
    MORE
volumes: {data: }
"#;

const INGRESS: u16 = 80;
const PUBLISHED: u16 = 8080;

/// A project whose service `app` is behind the ingress.
struct Shop<'a> {
    project: Project<'a>,
    world: &'a World,
}

/// A release of `app`.
#[derive(Clone, Copy, Default)]
struct Release {
    version: u8,
    before: &'static str,
    answer: &'static str,
}

impl Release {
    fn new(version: u8) -> Self {
        Self { version, ..Self::default() }
    }

    fn failing(version: u8) -> Self {
        Self { answer: "status=500", ..Self::new(version) }
    }
}

impl<'a> Shop<'a> {
    /// `more` follows the keys of `app`.
    fn open(world: &'a World, more: &str, first: Release) -> Self {
        let mut shop = Self { project: Project::new(world, ""), world };
        shop.rewrite(more);
        let _ = shop.up(first, "--wait").succeeded();
        shop.add_ingress(&json!({"rules": [{"paths": [{"path": "/", "backend": {"service": "app", "port": 80}}]}]}));
        until("the ingress forwards", || (visit(INGRESS).body == first.version.to_string()).then_some(()));
        shop
    }

    fn rewrite(&self, more: &str) {
        self.project.write("compose.yaml", COMPOSE.replace("MORE", more));
    }

    /// Creates or replaces its ingress `site`.
    fn add_ingress(&self, spec: &Value) {
        let metadata = json!({"name": "site", "stack": "shop"});
        let ingress = json!({"apiVersion": "warren.io/v1", "kind": "Ingress", "metadata": metadata, "spec": spec});
        let _ = self.world.apply(&ingress.to_string(), &[]).succeeded();
    }

    fn up(&mut self, release: Release, options: &str) -> Output {
        let Release { version, before, answer } = release;
        self.project.environment =
            vec![("VERSION", version.to_string()), ("BEFORE", before.to_owned()), ("ANSWER", answer.to_owned())];
        self.project.compose(&format!("up {options}"))
    }

    /// Returns the starts and stops of its containers, in their order.
    fn log(&self) -> Vec<String> {
        let log = std::fs::read_to_string(self.world.volume_directory("shop/data").join("log")).expect("readable");
        log.lines().map(str::to_owned).collect()
    }

    fn deployment(&self) -> Value {
        let service = self.world.warren_line("service inspect shop/app --format json").succeeded();
        serde_json::from_str::<Value>(&service).expect("JSON")["deployment"].clone()
    }
}

/// Starts clients that send about 20 requests a second to a port of this machine.
fn visitors(port: u16) -> Requests {
    let address = Target::Address(SocketAddr::from(([127, 0, 0, 1], port)));
    Requests::start_waiting(&address, false, 2, Duration::from_millis(100), Duration::from_secs(90))
}

/// Waits until visitors have had so many more answers.
fn await_answers(visitors: &Requests, more: usize) {
    let wanted = visitors.answered() + more;
    until("visitors are answered", || (visitors.answered() >= wanted).then_some(()));
}

fn await_version(visitors: &Requests, version: u8) {
    until("visitors get the version", || (visitors.last_answer() == version.to_string()).then_some(()));
}

#[track_caller]
fn assert_none_failed(visitors: Requests) {
    let outcome = visitors.stop();
    assert!(outcome.failed.is_empty(), "{outcome:?}");
}

/// The result of one request.
#[derive(Debug)]
struct Visit {
    /// curl's exit code: 7 for a refused connection, 28 for a timeout.
    code: i32,
    body: String,
}

fn visit(port: u16) -> Visit {
    visit_within(port, 90)
}

fn visit_within(port: u16, seconds: u32) -> Visit {
    let output =
        warren_tests::run("curl", &["--silent", "--max-time", &seconds.to_string(), &format!("127.0.0.1:{port}")]);
    Visit { code: output.code, body: output.stdout }
}
