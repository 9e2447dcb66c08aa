//! Tests that operators of the stack `shop` reach neither the stack `rival` nor the nodes.

mod claims;
mod client;
mod images;
mod methods;
mod node_access;
mod streams;

use std::net::TcpListener;

use serde_json::{Value, json};
use tonic::{Code, Status};
use warren_proto::v1::{self, OperatorRole};

use crate::blobs::{assert_fails, host::Host, until};
use client::Client;

/// A manager whose policy allows everything.
struct Cluster {
    host: Host,
    admin: Client,
    deployer: Client,
    /// Takes the place of ACME servers and registries, and never answers.
    outside: TcpListener,
}

impl Cluster {
    async fn start() -> Self {
        let outside = TcpListener::bind("127.0.0.1:0").expect("a port");
        let host = Host::with(|options| {
            options.policy.containers = warren_spec::Policy::everything();
            options.policy.wildcard_certificates = true;
            options.acme.directory = format!("https://{}/", outside.local_addr().expect("an address"));
        })
        .await;
        let deployer = Client::log_in(&host, OperatorRole::Deployer, "shop").await;
        Self { admin: Client(host.root()), deployer, host, outside }
    }
}

/// Returns the spec of a service, for which no registry is asked.
fn spec(name: &str, mut container: Value) -> Value {
    container["pullPolicy"] = json!("PULL_POLICY_NEVER");
    container.as_object_mut().expect("an object").entry("image").or_insert(json!("demo"));
    json!({"name": name, "container": container})
}

fn service(name: &str, container: Value) -> Value {
    json!({"service": spec(name, container)})
}

fn ingress(name: &str, host: &str) -> Value {
    json!({"ingress": {"name": name, "rules": [{"host": host, "paths": [{"path": format!("/{name}"), "respond": {}}]}]}})
}

fn mounting(volume: &str) -> Value {
    json!({"mounts": [{"type": "MOUNT_TYPE_VOLUME", "source": volume, "target": "/data"}]})
}

#[track_caller]
fn assert_denied(outcome: Result<Value, Status>, words: &str) {
    assert_fails(outcome, Code::PermissionDenied, words);
}
