//! The next client is answered, whatever has happened since the last one.

use std::{io::Write as _, net::TcpStream, thread};

use socket2::{Domain, Protocol, Socket, Type};
use warren_tests::{Cli as _, ExternalHost, Registry, RegistryOptions, Site, World, find, run, until};

use super::{HTTPD, create_sleeper, events, get, inspect, is, wait_asleep};
use crate::{clusters::conditions::until_condition, compose::Project};

#[test]
fn a_client_starts_a_service_that_has_exited_crashed_or_failed_to_start() {
    const COMPOSE: &str = r#"
services:
  web:
    image: $IMAGE
    init: true
    command: sh -c 'rm /tmp/fail && exit 1; echo hello > /tmp/index.html; httpd -p 80 -h /tmp; until [ -s /tmp/exit ]; do sleep 0.1; done; read code < /tmp/exit; rm /tmp/exit; exit $$code'
    ports: ["8080:80"]
    x-warren: {autoscale: {idleAfter: 1h}}
"#;
    let world = World::with_warren("wake-ended");
    let project = Project::new(&world, COMPOSE);
    let _ = project.compose("up -d --wait").succeeded();
    let end_with = |code: u8, before: &str| {
        let _ = project.shell(&format!("compose exec -d web sh -c '{before}; echo {code} > /tmp/exit'")).succeeded();
        until("it has ended", || world.tasks().is_empty().then_some(()));
    };

    end_with(0, ":");
    wait_asleep(&world, "shop/web");
    assert_eq!(events(&world, "service.slept", "web"), ["fell asleep: it has exited"]);
    assert_eq!(get("http://127.0.0.1:8080/"), "hello\n");

    end_with(3, "touch /tmp/fail");
    until("it is a problem", || world.warren_line("problems").stdout.contains("shop/web").then_some(()));
    assert_eq!(get("http://127.0.0.1:8080/"), "hello\n", "although its first start fails");
}

#[test]
fn a_request_that_meets_a_container_which_has_just_ended_waits_for_the_next() {
    let world = World::with_warren("wake-killed");
    create_sleeper(&world, "web", &["--restart", "never"], HTTPD);
    let _ = world.warren_line("ingress create site --host 127.0.0.1 --service web --port 80").succeeded();
    until("the ingress listens", || TcpStream::connect("127.0.0.1:80").ok());
    for _ in 0..5 {
        assert_eq!(get("http://127.0.0.1/"), "hello\n");
        let _ = world.warren_line("container kill --signal KILL web").succeeded();
    }
}

#[test]
fn a_visitor_does_not_wait_for_a_container_that_is_slow_to_stop() {
    let world = World::with_warren("wake-stopping");
    let _ = world.warren_line("volume create data").succeeded();
    let stubborn = format!("trap '' TERM; {HTTPD}");
    let slow = ["--stop-timeout", "90s"];
    let port = create_sleeper(&world, "plain", &slow, &stubborn);
    create_sleeper(
        &world,
        "data",
        &[&slow[..], &["--mount", "type=volume,source=data,target=/data"]].concat(),
        &stubborn,
    );
    let _ = world.warren_line("ingress create site --host 127.0.0.1 --service data --port 80").succeeded();
    until("both are stopping", || (is(&world, "plain", "ASLEEP") && is(&world, "data", "ASLEEP")).then_some(()));

    let answer = run("curl", &["--silent", "--max-time", "90", "--write-out", "%{http_code}", "127.0.0.1"]).stdout;
    assert!(
        answer.ends_with("503") && answer.contains("still stopping, and the next one needs its volumes"),
        "{answer}"
    );
    assert_eq!(get(&format!("http://127.0.0.1:{port}/")), "hello\n");
    assert_eq!(world.tasks().len(), 3, "both answers have come before the old containers' end");
}

#[test]
fn a_client_that_the_firewall_drops_wakes_nothing() {
    let world = World::with_warren("wake-firewall");
    let other = ExternalHost::new(&world);
    let [closed, open] = ["closed", "open"].map(|name| create_sleeper(&world, name, &[], HTTPD));
    let rules = format!(
        "table inet admin {{ chain forward {{ type filter hook forward priority 0; policy drop; \
         meta l4proto tcp ct original proto-dst {closed} drop; oifname \"wrn*\" accept; iifname \"wrn*\" accept; }}; }}"
    );
    let _ = run("nft", &[&rules]).succeeded();
    let fetch = |port: u16, seconds: &str| {
        let url = format!("http://{}:{port}/", ExternalHost::HERE);
        World::run(other.command("curl").args(["--silent", "--max-time", seconds, &url]))
    };
    wait_asleep(&world, "closed");
    wait_asleep(&world, "open");

    assert_eq!(fetch(closed, "2").code, 28, "a timeout");
    // A later call has reached the leader, so that one would have.
    assert_eq!(fetch(open, "90").succeeded(), "hello\n");
    assert_eq!(events(&world, "service.woke", "closed"), [""; 0]);
}

#[test]
fn a_monitor_neither_keeps_a_service_awake_nor_wakes_it() {
    const INGRESS: &str = "
apiVersion: warren.io/v1
kind: Ingress
metadata: {name: site}
spec:
  rules: [{paths: [{path: /, serviceName: web, servicePort: 80}]}]
  uptimeChecks: {userAgents: [UptimeRobot]}
";
    let world = World::with_warren("wake-monitor");
    create_sleeper(&world, "web", &[], HTTPD);
    let _ = world.apply(INGRESS, &[]).succeeded();
    until("the ingress listens", || TcpStream::connect("127.0.0.1:80").ok());
    let check = || {
        let agent = "Mozilla/5.0+(compatible; UptimeRobot/2.0)";
        run("curl", &["--silent", "--fail", "--max-time", "90", "--user-agent", agent, "127.0.0.1"]).succeeded()
    };

    assert_eq!(get("http://127.0.0.1/"), "hello\n");
    until("the container answers a check", || (get("http://127.0.0.1/") == check()).then_some(()));
    until("it sleeps although it is checked", || {
        check();
        is(&world, "web", "ASLEEP").then_some(())
    });
    let wakes = events(&world, "service.woke", "web").len();
    assert_eq!(check(), "the service is idle\n");
    assert!(is(&world, "web", "ASLEEP"));
    assert_eq!(get("http://127.0.0.1/"), "hello\n");
    assert_eq!(events(&world, "service.woke", "web").len(), wakes + 1);
}

#[test]
fn another_program_that_has_the_nflog_group_is_named_as_the_cause() {
    let world = World::with_warren("wake-nflog");
    // NFULNL_CFG_CMD_BIND for the group "WR": a netlink header, that of netfilter, and one attribute.
    let bind = [
        &28_u32.to_ne_bytes()[..],
        &0x0401_u16.to_ne_bytes(),
        &1_u16.to_ne_bytes(),
        &[0; 8],
        &[0, 0, b'W', b'R'],
        &5_u16.to_ne_bytes(),
        &1_u16.to_ne_bytes(),
        &[1, 0, 0, 0],
    ];
    let mut other = Socket::new(Domain::from(16), Type::RAW, Some(Protocol::from(12))).expect("a netlink socket");
    other.write_all(&bind.concat()).expect("it is sent");

    create_sleeper(&world, "web", &[], HTTPD);
    let said = until_condition(&world, "node-1", "wake_unavailable", true);
    assert!(said.contains("another program has that group") && !said.contains("module"), "{said}");
    drop(other);
    wait_asleep(&world, "web");
}

#[test]
fn a_replica_that_is_too_busy_for_its_health_check_is_scaled_up() {
    let world = World::with_warren("scale-unhealthy");
    let check = ["--health", "exec:test ! -e /tmp/busy", "--health-interval", "2s", "--health-retries", "2"];
    let scaling = ["--init", "--limit-cpu", "0.2", "--autoscale-max", "4", "--autoscale-cpu", "0.02"];
    // Each container is overloaded as soon as it is ready.
    world.create("busy", 1, &[&check[..], &scaling].concat(), "sleep 3; touch /tmp/busy; while :; do :; done");
    until("it is scaled up", || (inspect(&world, "busy")["status"]["desired"].as_u64() > Some(1)).then_some(()));

    let unreachable = world.warren_line("service update busy --autoscale-cpu 0.19");
    assert!(unreachable.stderr.contains("never scales up by CPU"), "{unreachable:?}");
}

#[test]
fn ten_applications_sleep_and_wake_through_a_reboot_a_dead_registry_and_an_update() {
    const COMPOSE: &str = r#"
services:
  web:
    image: REGISTRY/app:NUMBER
    init: true
    command: sh -c 'echo VERSION > /data/version; mkdir /data/once && echo NUMBER > /data/index.html; exec httpd -f -p 80 -h /data'
    ports: ["800NUMBER:80"]
    volumes: [data:/data]
    x-warren: {autoscale: {idleAfter: 5s}}
volumes:
  data:
"#;
    let mut site = Site::new("wake-ten", 1, 0);
    site.agent_arguments = ["--keep-images-h", "0.001"].map(str::to_owned).into();
    let mut site = site.and_cluster();
    let archive = site.world.path("demo.tar");
    warren_demo_image::write(&find("busybox"), &archive).expect("an archive");
    let registry = site.inside(0, || {
        let registry = Registry::start(&site.world, "registry", RegistryOptions::default());
        for tag in (0..10).map(|number| number.to_string()).chain(["unused".to_owned()]) {
            registry.push(&archive, "app", &tag, |config| config["config"]["Labels"] = serde_json::json!({"app": tag}));
        }
        registry
    });
    let host = registry.host.clone();
    let each = |work: &(dyn Fn(u32) + Sync)| {
        thread::scope(|scope| (0..10).for_each(|number| drop(scope.spawn(move || work(number)))));
    };
    let deploy = |site: &Site, version: &str| {
        let project = Project::new(&site.world, "");
        each(&|number| {
            let compose = COMPOSE.replace("REGISTRY", &host).replace("NUMBER", &number.to_string());
            project.write(&format!("app{number}/compose.yaml"), compose.replace("VERSION", version));
            let _ = project.compose(&format!("-f app{number}/compose.yaml up -d --wait")).succeeded();
        });
    };
    let sleep = |site: &Site| (0..10).for_each(|number| wait_asleep(&site.world, &format!("app{number}/web")));
    let visit = |site: &Site, number: u32, version: &str| {
        let page = |path| get(&format!("http://{}:800{number}/{path}", site.address(0)));
        assert_eq!([page(""), page("version")], [format!("{number}\n"), format!("{version}\n")]);
    };
    let images = |site: &Site| site.machines[0].ctr(&["images", "ls", "-q"]).succeeded().matches("/app@").count();

    deploy(&site, "one");
    sleep(&site);
    let _ = site.world.warren_line(&format!("service create unused --image {host}/app:unused --wait")).succeeded();
    drop(registry);
    let _ = site.world.warren_line("service rm unused --wait").succeeded();
    until("an image that was used after theirs has expired", || (images(&site) <= 10).then_some(()));
    each(&|number| visit(&site, number, "one"));

    sleep(&site);
    (0..3).for_each(|number| visit(&site, number, "one"));
    site.shut_down(0);
    site.power_off(0);
    site.power_on(0);
    site.inside(0, || site.machines[0].wait_ready());
    site.wait_for_nodes(0, "READY", 1);
    each(&|number| visit(&site, number, "one"));

    sleep(&site);
    deploy(&site, "two");
    sleep(&site);
    each(&|number| visit(&site, number, "two"));
    assert!(!site.world.warren_line("problems").stdout.contains("/web"));
}

#[test]
fn a_client_that_has_waited_for_a_leader_is_answered() {
    let mut world = World::with_warren("wake-leaderless");
    let port = create_sleeper(&world, "web", &[], HTTPD);
    wait_asleep(&world, "web");
    world.manager.take().expect("it runs").kill();

    let client = thread::spawn(move || get(&format!("http://127.0.0.1:{port}/")));
    // Its next SYN must come later than the service would be idle.
    until("the client has backed off", || {
        let socket = run("ss", &["-Htnio", "state", "syn-sent", "dport", &port.to_string()]).succeeded();
        let timer = socket.split("timer:(on,").nth(1)?.split_once("sec")?.0.parse::<f64>().ok()?;
        (timer > 13.0).then_some(())
    });
    world.start_manager();
    assert_eq!(client.join().expect("no panic"), "hello\n");
    assert_eq!(events(&world, "service.woke", "web").len(), 1);
}
