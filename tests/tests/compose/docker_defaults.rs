//! The settings with which containers behave as they do under Docker.

use std::{fs, net::TcpListener, time::Duration};

use serde_json::{Value, json};
use warren_tests::{
    Cli as _, Inside, Output, Registry, RegistryOptions, Requests, Target, World, free_port, image_name, until,
};

/// Applies a service with the defaults of a Compose project, and the fields of `own`.
fn apply_with_defaults(world: &World, name: &str, own: &Value, options: &[&str]) -> Output {
    let mut spec = json!({
        "image": image_name(), "restartPolicy": "never", "readiness": "settled", "stopTimeout": "100ms",
        "healthCheck": {"type": "image", "keepUnhealthy": true},
        "updateConfig": {"onFailure": "rollback", "monitor": "500ms"},
    });
    spec.as_object_mut().expect("an object").extend(own.as_object().expect("an object").clone());
    let manifest = json!({"apiVersion": "warren.io/v1", "kind": "Service", "metadata": {"name": name}, "spec": spec});
    world.apply(&manifest.to_string(), options)
}

fn set_greeting(world: &World, verb: &str, value: &str) {
    let path = world.path("greeting");
    fs::write(&path, value).expect("writable");
    let _ = world.warren(&["config", verb, "greeting", &path.to_string_lossy()]).succeeded();
}

fn await_state(world: &World, service: &str, health: Option<&str>, is_ready: bool) {
    let _ = world.container_when(service, &format!("{service} has {health:?}, ready: {is_ready}"), |it| {
        let status = &it["status"];
        let found = (status["health"].as_str(), status["readiness"]["ipv4"] == true);
        status["state"] == "CONTAINER_STATE_RUNNING" && found == (health, is_ready)
    });
}

fn restart_agent(world: &mut World) {
    world.agent.take().expect("it runs").kill();
    world.start_agent(&[]);
    world.wait_ready();
}

#[test]
fn a_process_finds_what_it_would_under_docker() {
    let mut world = World::with_warren("as-docker");
    set_greeting(&world, "create", "hello");
    let published = free_port();
    let spec = json!({
        "command": ["sh", "-c", "echo reopened >/dev/stdout && httpd -p 80 -h / && exec cat"],
        "stdinOpen": true, "user": "demo", "groups": ["root", "44"], "shmSize": "3M", "readOnly": true,
        "extraHosts": ["node=host-gateway"], "dnsSearch": ["example.test"],
        "sysctls": {"net.ipv4.ip_forward": "0", "net.ipv6.conf.all.disable_ipv6": "1"},
        "tmpfs": [{"target": "/run", "executable": true}, {"target": "/tmp"}],
        "configs": [{"source": "greeting", "target": "/greeting"}, {"source": "greeting", "env": "GREETING"}],
        "ports": [{"containerPort": 80, "hostPort": published}, {"containerPort": 443}], "readyTimeout": "1s",
    });
    let _ = apply_with_defaults(&world, "app", &spec, &["--wait"]).succeeded();
    let app = Inside::only(&world, "app");
    until("it logs", || world.warren(&["service", "logs", "app"]).stdout.contains("reopened").then_some(()));
    assert_eq!(app.status("Groups"), "0 44 100");
    assert!(app.mount("/dev/shm").contains("size=3072k"), "{}", app.mount("/dev/shm"));
    assert_eq!(["/run", "/tmp"].map(|target| app.mount(target).contains("noexec")), [false, true]);
    assert!(app.proc("root/etc/resolv.conf").contains("search warren example.test\n"));
    assert_eq!(app.enter(&["cat", "/proc/sys/net/ipv4/ip_forward"]), "0");
    assert_ne!(world.containers("app")[0]["status"]["readiness"]["ipv6"], true);

    let fetch = format!("wget -qO- http://node:{published}/greeting");
    until("it reaches a published port", || (app.shell(&world, &fetch).1 == "hello").then_some(()));
    let of_node = TcpListener::bind("0.0.0.0:0").expect("a port");
    let connect = format!("nc -w 5 node {} -e true", of_node.local_addr().expect("an address").port());
    assert_eq!(app.shell(&world, &connect), (0, String::new()));

    restart_agent(&mut world);
    await_state(&world, "app", None, true);
    assert_eq!(app.status("Name"), "cat");
    assert!(app.proc("environ").contains("GREETING=hello"));

    let unknown =
        apply_with_defaults(&world, "unknown", &json!({"command": ["true"], "groups": ["none"]}), &["--wait"])
            .failed(1);
    assert!(unknown.contains("groups: the image has no group \"none\""), "{unknown}");
}

#[test]
fn the_images_health_check_marks_a_container_and_survives_the_agent() {
    let mut world = World::with_warren("image-check");
    let registry = Registry::start(&world, "registry", RegistryOptions::default());
    registry.push(&world.path("demo.tar"), "checked", "1", |image| {
        let config = &mut image["config"];
        config["Entrypoint"] = json!(["false"]);
        config["Cmd"] = json!(["sh", "-c", "httpd -p 80; sleep 1; touch /tmp/ok; exec sleep 1000"]);
        config["Healthcheck"] = json!({"Test": ["CMD-SHELL", "test -e /tmp/ok"], "Interval": 3_600_000_000_000_u64});
    });
    let mut spec = json!({"image": format!("{}/checked:1", registry.host), "noEntrypoint": true});
    let _ = apply_with_defaults(&world, "hourly", &spec, &[]).succeeded();
    spec["healthCheck"] = json!({"type": "image", "keepUnhealthy": true, "interval": "200ms"});
    let _ = apply_with_defaults(&world, "often", &spec, &[]).succeeded();
    for service in ["hourly", "often"] {
        await_state(&world, service, Some("HEALTH_HEALTHY"), true);
    }

    let often = Inside::only(&world, "often");
    assert_eq!(often.shell(&world, "rm /tmp/ok").0, 0);
    await_state(&world, "often", Some("HEALTH_UNHEALTHY"), false);
    let waited = world.warren(&["service", "wait", "often", "--for", "ready"]).failed(1);
    assert!(waited.contains("often-1 is unhealthy: the command exited with code 1"), "{waited}");
    let why = world.warren(&["why", "often"]).stdout;
    assert!(why.contains("its health check does not succeed: the command exited with code 1"), "{why}");

    restart_agent(&mut world);
    assert_eq!(often.shell(&world, "touch /tmp/ok").0, 0);
    await_state(&world, "often", Some("HEALTH_HEALTHY"), true);
    assert_eq!(world.containers("often").len(), 1);
}

#[test]
fn a_server_that_is_never_restarted_is_updated_and_rolled_back_without_loss() {
    let world = World::with_warren("never");
    set_greeting(&world, "create", "one");
    let port = free_port();
    let spec = json!({
        "command": ["sh", "-c", "sleep 0.5; exec httpd -f -p 80 -h /www"], "serveUnready": true,
        "configs": [{"source": "greeting", "target": "/www/index.html"}],
        "ports": [{"containerPort": 80, "hostPort": port}],
    });
    let _ = apply_with_defaults(&world, "web", &spec, &["--wait"]).succeeded();
    until("its port is published", || world.get(port, "/"));
    let load = Requests::start(&Target::Address(([127, 0, 0, 1], port).into()), false, 1, Duration::from_millis(10));
    set_greeting(&world, "update", "two");
    let wait = || world.warren(&["service", "wait", "web", "--for", "ready", "--timeout", "60"]).succeeded();
    wait();
    until("it has the new value", || (load.last_answer() == "two").then_some(()));

    let serving = Inside::all(&world, "web").remove(0).id;
    let failing = json!({"type": "image", "command": ["false"], "interval": "200ms", "keepUnhealthy": true});
    for (field, value, cause) in [
        ("command", json!(["sh", "-c", "exit 3"]), "a new container failed and is not restarted: exited with code 3"),
        ("healthCheck", failing, "a new container is unhealthy: the command exited with code 1"),
    ] {
        let mut broken = spec.clone();
        broken[field] = value;
        let error = apply_with_defaults(&world, "web", &broken, &["--wait"]).failed(1);
        assert!(error.contains("rolled back") && error.contains(cause), "{error}");
        wait();
        let why = world.warren(&["why", "web"]).stdout;
        assert!(why.contains(cause), "{why}");
        assert_eq!(Inside::all(&world, "web").remove(0).id, serving);
    }
    let outcome = load.stop();
    assert!(outcome.failed.is_empty(), "{outcome:?}");
    let _ = apply_with_defaults(&world, "once", &json!({"command": ["true"]}), &["--wait"]).succeeded();
}
