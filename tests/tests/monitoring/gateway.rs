//! `warren ui` with real managers, and curl in place of a browser.

use std::{
    fs::{self, File},
    io::{BufRead as _, BufReader, Write as _},
    os::unix::net::UnixStream,
    time::{Duration, SystemTime},
};

use rustix::process::Signal;
use serde_json::Value;
use warren_tests::{
    Cli as _, Process, World,
    cluster::{Manager, found, login_arguments, wait_all_vote},
    until,
};

use crate::ingress::serving::curl;

/// Opens a session with a link. Returns a function that calls `GetCaller` in it, and returns the raw response.
fn open(world: &World, link: &str) -> impl Fn() -> String + use<> {
    let (url, token) = link.trim().split_once("/#token=").expect("a link");
    let [jar, empty] = [token, "empty-message"].map(|name| world.path(name).display().to_string());
    fs::write(&empty, [0; 5]).expect("writable");
    let origin = format!("Origin: {url}");
    let session = curl(&["-H", &origin, "--cookie-jar", &jar, "--data", token, &format!("{url}/session")]).succeeded();
    let session: Value = serde_json::from_str(&session).expect("a session");
    let key = format!("Warren-Session-Key: {}", session["key"].as_str().expect("a key"));
    let (method, body) = (format!("{url}/warren.v1.Operators/GetCaller"), format!("@{empty}"));
    let kind = "Content-Type: application/grpc-web+proto";
    move || curl(&["-H", &origin, "-H", &key, "-H", kind, "--cookie", &jar, "--data-binary", &body, &method]).stdout
}

fn wait_for(text: &str, call: impl Fn() -> String) {
    until(&format!("a response has {text}"), || call().contains(text).then_some(()));
}

#[test]
fn ui_opens_a_browser_prints_links_and_outlives_its_manager() {
    let mut world = World::empty("gateway");
    let _ = world.warren(&["ui"]).failed(4);
    world.start_manager();
    until("it leads", || (world.warren(&["service", "ls"]).code == 0).then_some(()));
    let browser = world.path("browser");
    fs::write(&browser, r#"echo "$1" > "$0.link""#).expect("writable");
    let mut command = World::binary("warren");
    command.args(["--manager", &format!("unix://{}", world.path("w.sock").display()), "ui"]);
    command.env("BROWSER", format!("/nonexistent:sh {}", browser.display()));
    command.env_remove("SUDO_USER").env_remove("DOAS_USER");
    let (terminal, inside) = UnixStream::pair().expect("sockets");
    terminal.set_read_timeout(Some(Duration::from_secs(60))).expect("a socket");
    let sockets = [inside.try_clone().expect("a socket").into(), inside.into()];
    let ui = Process::start_with_sockets("ui", &mut command, sockets, world.directory.path());

    writeln!(&terminal).expect("writable");
    let mut links: Vec<_> = BufReader::new(terminal).lines().take(2).map(|line| line.expect("a link")).collect();
    let opened = || fs::read_to_string(world.path("browser.link")).ok().filter(|link| link.ends_with('\n'));
    links.push(until("the browser has its own link", opened));
    let calls: Vec<_> = links.iter().map(|link| open(&world, link)).collect();
    assert!(ui.log().contains("with the role admin"), "{}", ui.log());

    assert!(world.warren(&["ui", "--port", "7480"]).failed(7).contains("choose another --port"));
    command.env_remove("BROWSER").env_remove("DISPLAY").env_remove("WAYLAND_DISPLAY");
    let headless = Process::start("headless", &mut command, world.directory.path());
    until("a second one suggests a tunnel", || headless.log().contains("ssh -N -L ").then_some(()));

    wait_for("grpc-status:0", &calls[0]);
    world.manager.take().expect("it runs").kill();
    wait_for("grpc-status:14", &calls[1]);
    world.start_manager();
    wait_for("grpc-status:0", &calls[2]);
    ui.signal(Signal::INT);
    assert!(ui.wait().success());
}

#[test]
fn ui_follows_managers_and_certificates_but_not_another_login() {
    let world = World::empty("gateway-remote");
    let mut managers = ["m1", "m2", "m3"].map(|name| Manager::new(&world, name));
    let _ = found(&mut managers);
    let command = || {
        let mut command = World::binary("warren");
        command.arg("--identity").arg(world.path("home"));
        command
    };
    let log_in = |manager: &Manager, name: &str, role: &str| {
        let printed = manager.warren(&["operator", "create", name, "--role", role]).succeeded();
        let _ = World::run(command().args(login_arguments(&printed)).arg("--replace")).succeeded();
    };
    log_in(&managers[0], "adelaide", "viewer");
    let ui = Process::start("ui", command().args(["ui", "--no-browser"]), world.directory.path());
    let call = open(&world, &until("it prints a link", || Some(ui.log().split_once('\n')?.0.to_owned())));
    wait_for("adelaide", &call);

    // Another command renews the certificate, as it does once the list of managers is a minute old.
    let _ = managers[0].warren(&["cluster", "ca", "rotate"]).succeeded();
    let list = File::open(world.path("home/managers.json")).expect("readable");
    list.set_modified(SystemTime::UNIX_EPOCH).expect("writable");
    until("the CA is rotated", || {
        let _ = World::run(command().arg("version"));
        managers[0].info()?["rotation"].is_null().then_some(())
    });
    wait_for("adelaide", &call);

    for index in 0..managers.len() {
        managers[index].kill();
        wait_for("adelaide", &call);
        managers[index].start();
        wait_all_vote(&managers);
    }

    log_in(&managers[0], "bob", "admin");
    managers.iter_mut().for_each(Manager::kill);
    wait_for("login%20has%20changed", &call);
}
