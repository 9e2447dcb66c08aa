//! Daemons that cannot go on start again.

use std::{fs, os::unix::net::UnixDatagram};

use warren_tests::{Cli as _, Disk, Process, Webhook, World, until};

#[test]
fn the_only_manager_works_again_after_each_full_disk() {
    let mut world = World::empty("refill");
    let disk = Disk::new(&world.path("manager"), 32);
    world.start_manager();
    let value = world.path("value").display().to_string();
    fs::write(&value, "x".repeat(100_000)).expect("writable");
    let create = |name: &str| world.warren(&["config", "create", name, &value]);
    let webhook = Webhook::start("127.0.0.1");
    let _ = world.warren_line(&format!("notifier create team --url {}/hook", webhook.url)).succeeded();
    let wait_for = |event: &str| {
        let is_it = |news: &serde_json::Value| news["event"] == event && news["objectKind"] == "manager";
        until(event, || webhook.notifications("/hook").iter().any(|(_, news)| is_it(news)).then_some(()));
    };
    // A heartbeat shows that the manager has taken up both notifiers.
    let _ =
        world.warren_line(&format!("notifier create pulse --type heartbeat --url {}/pulse", webhook.url)).succeeded();
    until("a heartbeat", || webhook.received("/pulse").pop());

    for name in ["first", "second"] {
        let _ = create(name).succeeded();
        disk.fill();
        let _write = Process::start(
            "write",
            world.warren_command().args(["config", "create", &format!("after-{name}"), &value]),
            world.directory.path(),
        );
        let refused = until("it stops", || Some(world.warren_line("config ls")).filter(|listed| listed.code != 0));
        assert_eq!(refused.code, 4);
        assert!(world.warren_line("config ls").failed(4).contains("No space left on device"));
        wait_for("problem.began");

        disk.free();
        until("it has kept what it confirmed", || (world.warren(&["config", "inspect", name]).code == 0).then_some(()));
    }
    let _ = create("last").succeeded();
    wait_for("problem.ended");
}

#[test]
fn each_daemon_feeds_the_watchdog() {
    let world = World::with_containerd("watchdog");
    for (name, daemon) in [("manager", world.manager_command()), ("agent", world.agent_command())] {
        let path = world.path(&format!("notify-{name}"));
        let systemd = UnixDatagram::bind(&path).expect("a socket");
        systemd.set_nonblocking(true).expect("a socket");
        let mut command = warren_tests::without_settings("sh");
        command.args(["-c", "WATCHDOG_PID=$$ exec \"$@\"", "sh"]).arg(daemon.get_program()).args(daemon.get_args());
        command.env("NOTIFY_SOCKET", path).env("WATCHDOG_USEC", "400000");
        let _daemon = Process::start(name, &mut command, world.directory.path());
        for _ in 0..3 {
            let mut message = [0; 64];
            let length = until("it notifies systemd", || systemd.recv(&mut message).ok());
            assert_eq!(message[..length].trim_ascii(), b"WATCHDOG=1");
        }
    }
}
