//! A cluster claims only the addresses and ports that it uses, and can keep its clients' addresses.

use std::{collections::BTreeSet, net::TcpListener};

use warren_tests::{Cli as _, Output, Site, run, until};

/// In the container network, but in no node's subnet.
const CLIENT: &str = "10.130.5.50";
/// Answers with the client's address.
const SERVER: &str = r"mkdir -p /tmp/cgi-bin; cd /tmp; printf '#!/bin/sh\necho\necho $REMOTE_ADDR' > cgi-bin/index.cgi
    chmod +x cgi-bin/index.cgi; exec httpd -f -p 0.0.0.0:80";

fn get(from: &str, address: &str, target: &str) -> Output {
    run(
        "curl",
        &["-sSf", "--noproxy", "*", "--max-time", "5", "--interface", from, &format!("http://{address}:{target}")],
    )
}

#[test]
fn hosts_in_the_container_network_are_served_and_seen() {
    let site = Site::new("neighbours", 1, 1).and_cluster();
    let world = &site.world;
    for address in [CLIENT, "10.128.0.77"] {
        let _ = run("ip", &["addr", "add", address, "dev", "lo"]).succeeded();
    }
    let _ = get(CLIENT, site.address(0), "9465/live").succeeded();

    world.create(
        "web",
        2,
        &["--stack", "shop", "--publish", "8080:80", "--publish", "51821:51821/udp", "--init"],
        SERVER,
    );
    let seen_at = |machine| -> BTreeSet<String> {
        (0..20).map(|_| get(CLIENT, site.address(machine), "8080/cgi-bin/index.cgi").stdout.trim().to_owned()).collect()
    };
    until("the replicas on both nodes answer", || {
        Some(seen_at(0)).filter(|seen| seen.len() == 2 && !seen.contains(""))
    });
    assert_ne!(
        get("10.128.0.77", site.address(0), "8080/cgi-bin/index.cgi").code,
        0,
        "a container's address is forged"
    );

    let outside = TcpListener::bind((CLIENT, 7000)).expect("a free port");
    let accepted = std::thread::spawn(move || outside.accept().expect("a connection").1);
    let _ = world.warren_line(&format!("container exec shop/web-1 -- nc -w 30 {CLIENT} 7000")).succeeded();
    assert!(accepted.join().expect("no panic").to_string().starts_with("198.51.100."));

    let _ = world.warren_line("service update shop/web --prefer-local --wait").succeeded();
    for machine in 0..2 {
        until("the client's address is kept", || seen_at(machine).iter().eq([CLIENT]).then_some(()));
    }
    let _ = world.warren_line("service scale shop/web 1 --wait").succeeded();
    for machine in 0..2 {
        until("a node without a replica forwards", || (!seen_at(machine).contains("")).then_some(()));
    }
}
