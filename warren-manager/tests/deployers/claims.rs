//! Ports, hosts, and what the stack `default` shares with the cluster.

use super::*;

fn certificate(host: &str) -> Value {
    json!({"certificate": {"name": "tls", "hosts": [host]}})
}

#[tokio::test]
async fn a_deployer_cannot_take_hosts_of_others() {
    let Cluster { admin, deployer, .. } = &Cluster::start().await;
    admin.apply("rival", &[ingress("a", "a.example.com"), ingress("b", "*.b.example.com")]).await.expect("applied");
    for object in [ingress("x", "a.example.com"), ingress("x", "x.b.example.com"), certificate("a.example.com")] {
        assert_fails(deployer.apply("shop", &[object]).await, Code::InvalidArgument, "of stack rival");
    }
    let ingresses = ["", "localhost", "192.0.2.1", "*.example.org"].map(|host| ingress("x", host));
    for object in ingresses.into_iter().chain(["*.example.com", "x.b.example.com"].map(certificate)) {
        assert_denied(deployer.apply("shop", &[object]).await, "only an admin may give a stack");
    }
    deployer.apply("shop", &[ingress("own", "c.example.com")]).await.expect("a free host");

    admin.apply("rival", &[ingress("rest", "")]).await.expect("applied");
    admin.apply("shop", &[ingress("given", "*.example.org")]).await.expect("applied");
    assert_denied(deployer.apply("shop", &[ingress("x", "d.example.com")]).await, "of another stack matches");
    let own = [ingress("x", "c.example.com"), ingress("y", "y.example.org"), certificate("*.example.org")];
    deployer.apply("shop", &own).await.expect("hosts of its stack");
}

#[tokio::test]
async fn a_deployer_cannot_terminate_tls_on_the_port_of_the_ingress() {
    let Cluster { admin, deployer, .. } = &Cluster::start().await;
    deployer.apply("shop", &[service("web", json!({}))]).await.expect("applied");
    let passing = |host: &str, port: u32| {
        let rules = json!([{"host": host, "paths": [{"path": "/", "backend": {"serviceName": "web", "port": port}}]}]);
        [json!({"ingress": {"name": "tls", "rules": rules, "tls": {"passthrough": true}}})]
    };
    assert_denied(deployer.apply("shop", &passing("a.example.com", 443)).await, "spec.tls.passthrough: only an admin");

    admin.apply("shop", &passing("a.example.com", 443)).await.expect("applied");
    deployer.apply("shop", &passing("a.example.com", 8443)).await.expect("a host that it was given");
    assert_denied(deployer.apply("shop", &passing("b.example.com", 443)).await, "spec.tls.passthrough: only an admin");
}

#[tokio::test]
async fn a_deployer_cannot_take_ports_of_nodes() {
    let Cluster { admin, deployer, .. } = &Cluster::start().await;
    let publishing = |port: u32, image: &str| {
        let mut web = service("web", json!({"image": image}));
        web["service"]["ports"] = json!([{"containerPort": 80, "hostPort": port}]);
        [web]
    };
    let forwarding = |port: u32, to: &str| {
        [json!({"ingress": {"name": "tcp", "tcp": {"port": port, "backends": [{"serviceName": to, "port": 22}]}}})]
    };
    deployer.apply("shop", &publishing(1024, "demo")).await.expect("a high port");
    deployer.apply("shop", &forwarding(2222, "web")).await.expect("a high port");
    let mut on_loopback = publishing(443, "demo");
    on_loopback[0]["service"]["ports"][0]["hostIp"] = json!("127.0.0.1");
    admin.apply("shop", &on_loopback).await.expect("applied");
    assert_denied(deployer.apply("shop", &publishing(443, "demo")).await, "spec.ports[0].host_port: only an admin");
    assert_denied(deployer.apply("shop", &forwarding(1023, "web")).await, "spec.tcp.port: only an admin");
    admin.apply("shop", &publishing(443, "demo")).await.expect("applied");
    deployer.apply("shop", &publishing(443, "demo:2")).await.expect("a port of its stack");

    admin.apply("shop", &[service("agent", json!({"network": "NETWORK_MODE_HOST"}))]).await.expect("applied");
    assert_denied(deployer.apply("shop", &forwarding(2222, "agent")).await, "uses the host network");
}

#[tokio::test]
async fn a_deployer_of_default_gets_nothing_of_the_cluster() {
    let Cluster { host, admin, outside, .. } = &Cluster::start().await;
    let deployer = Client::log_in(host, OperatorRole::Deployer, "default").await;
    admin.get("CreateSecret", json!({"name": "acme-account", "data": "YTpi"})).await;
    let image = format!("{}/web", outside.local_addr().expect("an address"));
    for (method, request) in [
        ("CreateService", json!({"spec": spec("web", json!({"secrets": [{"source": "acme-account"}]}))})),
        ("InspectImage", json!({"name": image, "registrySecret": "acme-account"})),
        ("UpdateSecret", json!({"secret": "acme-account", "data": "AAAA"})),
        ("DeleteSecret", json!({"secret": "acme-account"})),
    ] {
        assert_denied(deployer.call(method, request).await, "the cluster's ACME account");
    }
    let mut web = service("web", json!({}));
    web["service"]["aliases"] = json!(["registry.example.com"]);
    assert_denied(deployer.apply("default", &[web]).await, "spec.aliases");
    let events = deployer.call("StreamEvents", json!({})).await.expect("events").to_string();
    assert!(events.contains("secret.created") && !events.contains("operator."), "{events}");
}
