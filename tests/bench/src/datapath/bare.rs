//! An overlay made by hand: routes and one link, without rules or connection tracking.

use std::{fs, process::Command};

use warren_spec::Overlay;
use warren_tests::{Process, Site, find, run, until};

/// Returns the address of the process behind a machine.
pub(super) fn address(at: usize) -> String {
    format!("10.0.{at}.2")
}

/// Starts a process in a network namespace of its own, whose machine routes to the process of `other` through an overlay.
pub(super) fn behind(overlay: Overlay, site: &Site, at: usize, other: usize) -> Process {
    let mut unshare = Command::new("unshare");
    let process =
        Process::start("sleep", unshare.args(["--net", "sleep", "86400"]), site.machines[at].directory.path());
    let pid = process.id();
    until("it has its namespace", || fs::read(format!("/proc/{pid}/comm")).ok().filter(|name| name == b"sleep\n"));

    // By its path, because busybox's shell prefers its own.
    let ip = find("ip").display().to_string();
    let (remote, port) = (site.address(other), overlay.port());
    let (mtu, tunnel) = match overlay {
        Overlay::Vxlan => {
            (1450, format!("{ip} link add tunnel type vxlan id 1 dstport {port} nolearning remote {remote}"))
        }
        // The first of the two machines makes the keys of both.
        Overlay::WireGuard => (
            1420,
            format!(
                "cd {directory}
                 for key in key-{at} key-{other}; do [ -e $key ] || (umask 077; wg genkey >$key); done
                 {ip} link add tunnel type wireguard
                 wg set tunnel listen-port {port} private-key key-{at} \
                     peer $(wg pubkey <key-{other}) endpoint {remote}:{port} allowed-ips 0.0.0.0/0",
                directory = site.world.directory.path().display(),
            ),
        ),
    };
    let script = format!(
        "echo 1 >/proc/sys/net/ipv4/ip_forward
         {tunnel}
         {ip} link set tunnel mtu {mtu} up
         {ip} address add 10.1.0.1{at}/24 dev tunnel
         {ip} route add 10.0.{other}.0/24 via 10.1.0.1{other}
         {ip} link add inner mtu {mtu} up type veth peer eth0 mtu {mtu} netns {pid}
         {ip} address add 10.0.{at}.1/24 dev inner
         nsenter --net --target {pid} sh -ec '{ip} link set eth0 up
             {ip} address add {own}/24 dev eth0
             {ip} route add default via 10.0.{at}.1'",
        own = address(at),
    );
    let _ = site.inside(at, || run("sh", &["-ec", &script])).succeeded();
    process
}
