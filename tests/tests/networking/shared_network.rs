//! A service that joins the network namespace of another, as `network_mode: service:NAME` asks.

use std::fs;

use warren_tests::{Cli as _, EXIT_ON_SIGTERM, World, image_name, start_two_nodes, until};

fn running(world: &World, service: &str) -> serde_json::Value {
    world.container_when(service, "it runs", |it| it["status"]["state"] == "CONTAINER_STATE_RUNNING")
}

#[test]
fn a_guest_follows_the_container_whose_network_it_joins() {
    let (world, _other, _second) = start_two_nodes("guest", &[]);
    let (file, image) = (world.path("compose.yaml"), image_name());
    let project = format!(
        "name: tunnel
services:
  vpn: {{image: {image}, entrypoint: [sh, -c, {EXIT_ON_SIGTERM:?}]}}
  app:
    image: {image}
    network_mode: service:vpn
    volumes: ['data:/data']
    entrypoint: [sh, -c, 'echo start >> /data/starts; exec httpd -f -p 127.0.0.1:81 -h /data']
    stop_signal: SIGKILL
volumes: {{data: {{}}}}
"
    );
    fs::write(&file, project).expect("writable");
    let up =
        || world.warren(&["compose", "-f", &file.to_string_lossy(), "up", "--wait", "--timeout", "180"]).succeeded();
    let has_started = |times: usize| {
        let get = ["container", "exec", "tunnel/vpn-1", "--", "wget", "-qO-", "http://127.0.0.1:81/starts"];
        until("the guest answers in the owner", || {
            (world.warren(&get).stdout == "start\n".repeat(times)).then_some(())
        });
    };
    up();
    has_started(1);
    let shell = |name, script| world.warren(&["container", "exec", name, "--", "sh", "-c", script]).succeeded();
    shell("tunnel/vpn-1", "echo nameserver 127.0.0.1 > /etc/resolv.conf");
    assert_eq!(shell("tunnel/app-1", "cat /etc/resolv.conf"), "nameserver 127.0.0.1\n");
    let said = world.warren(&["service", "scale", "tunnel/vpn", "2"]).stderr;
    assert!(said.contains("because app joins that network"), "{said}");

    // Neither has a restart policy. The guest stops with its network, and both return with the next `up`.
    let node = running(&world, "tunnel/app")["nodeId"].clone();
    let _ = world.warren(&["container", "kill", "tunnel/vpn-1", "--signal", "KILL"]).succeeded();
    let _ = world.container_when("tunnel/app", "it waits", |it| it.to_string().contains("whose network it joins"));
    let plan = up();
    assert!(plan.contains("restarts 1 container"), "{plan}");
    has_started(2);

    // The owner would go to the emptier node, but the guest's volume is on this one.
    let constraint = format!("node.id=={}", node.as_str().expect("an id"));
    world.create("load", 2, &["--constraint", &constraint], EXIT_ON_SIGTERM);
    let _ = world.warren(&["service", "restart", "tunnel/vpn"]).succeeded();
    has_started(3);
    assert_eq!(running(&world, "tunnel/vpn")["nodeId"], node);
}
