//! The overlay as a setting of the cluster.

use std::net::UdpSocket;

use warren_tests::{Cli as _, Daemon, Site, World, image_name, run, until};

use super::{
    nat::{answers, serve_on_each, wait_until_all_meet},
    shortcut::pair::{Pair, packets},
};

/// Waits until all machines have the link of this overlay, and not the other's.
fn wait_for_links(site: &Site, overlay: &str) {
    for at in 0..site.machines.len() {
        until(&format!("machine {at} has {overlay}"), || {
            let links = site.inside(at, || run("ip", &["-brief", "link"])).succeeded();
            let found = [links.contains("\nwg-"), links.contains("\nwarren-vxlan")];
            (found == [overlay == "wireguard", overlay == "vxlan"]).then_some(())
        });
    }
}

/// Returns a cluster that was made before the overlay became its setting, and has just been upgraded.
fn upgraded(name: &str, agent_arguments: &[&str]) -> Site {
    let mut site = Site::new(name, 1, 1);
    site.manager_arguments = vec!["--max-schema=20".to_owned()];
    site.agent_arguments = agent_arguments.iter().map(ToString::to_string).collect();
    let mut site = site.and_cluster();
    site.manager_arguments.clear();
    site.kill(0, Daemon::Manager);
    site.start(0, Daemon::Manager);
    until("the schema is raised", || (site.managers[0].info()?["schema"] == 21).then_some(()));
    site.wait_for_nodes(0, "READY", 2);
    site
}

#[test]
fn an_upgraded_cluster_has_a_problem_until_a_switch_has_proved_its_port() {
    let site = upgraded("overlay-switch", &[]);
    let switch = |to: &str| site.world.warren(&["cluster", "update", "--overlay", to]);
    let has_problem = || site.world.warren_line("problems --format json").stdout.contains("overlay_unencrypted");
    let web = serve_on_each(&site);
    wait_for_links(&site, "vxlan");
    until("the problem is listed", || has_problem().then_some(()));

    let nft = |rules: &str| site.inside(1, || run("nft", &[rules])).succeeded();
    nft("table inet closed { chain in { type filter hook input priority 0; udp dport 51820 drop; }; }");
    let refused = switch("wireguard").failed(1);
    assert_eq!(refused, "error: the overlay was not changed: 51820/udp does not pass from node-0 to node-1");
    nft("delete table inet closed");
    let taken = site.inside(0, || UdpSocket::bind("0.0.0.0:51820")).expect("a free port");
    let refused = switch("wireguard").failed(1);
    assert!(refused.contains("node-0 cannot use 51820/udp: Address already in use"), "{refused}");
    drop(taken);
    wait_for_links(&site, "vxlan");
    assert!(has_problem() && answers(&web[0], &web[1]));

    // Its shortcut leads to the link that goes, and its containers have VXLAN's larger MTU.
    let pair =
        Pair::new(&site.world, [&["--constraint=node.hostname==node-0"], &["--constraint=node.hostname==node-1"]]);
    let busy = pair.connect(pair.addresses[0]);
    busy.speed_up(|| site.inside(0, || packets(&site.machines[0])));
    for overlay in ["wireguard", "vxlan"] {
        let _ = switch(overlay).succeeded();
        wait_for_links(&site, overlay);
        wait_until_all_meet(&web);
        busy.transfer(2);
        until("the problem is gone", || (!has_problem()).then_some(()));
    }
}

#[test]
fn wireguard_on_all_agents_becomes_the_setting_of_an_upgraded_cluster() {
    let site = upgraded("overlay-adopted", &["--overlay=wireguard"]);
    assert_eq!(site.managers[0].info().expect("an answer")["overlay"], "OVERLAY_WIREGUARD");
    wait_for_links(&site, "wireguard");
    wait_until_all_meet(&serve_on_each(&site));
}

#[test]
fn a_path_that_drops_large_packets_without_a_word_carries_smaller_ones() {
    let site = Site::new("overlay-narrow", 1, 1).and_cluster();
    let rules =
        "table inet narrow { chain in { type filter hook input priority 0; iifname wire meta length > 1400 drop; }; }";
    for at in 0..2 {
        // Otherwise TCP's segments cross a virtual link in one piece.
        let _ = site.inside(at, || run("ip", &["link", "set", "wire", "gso_max_segs", "1"])).succeeded();
        let _ = site.inside(at, || run("nft", &[rules])).succeeded();
    }
    // The agent gets this from the manager, outside the overlay.
    let large = format!("--env=LARGE={}", "x".repeat(20_000));
    site.world.create("large", 1, &["--constraint=node.hostname==node-1", &large], "exec sleep 600");

    let pair =
        Pair::new(&site.world, [&["--constraint=node.hostname==node-0"], &["--constraint=node.hostname==node-1"]]);
    for at in 0..2 {
        let has_mtu = || site.inside(at, || run("ip", &["route"])).succeeded().contains("mtu lock 1280");
        until(&format!("machine {at} has a smaller MTU"), || has_mtu().then_some(()));
    }
    for address in &pair.addresses {
        pair.connect(*address).transfer(2);
    }
    let problems = site.world.warren_line("problems --format json").stdout;
    assert!(!problems.contains("overlay_broken"), "{problems}");
}

#[test]
fn only_a_single_node_leaves_wireguards_port_to_services() {
    let publish = |world: &World| {
        world.warren(&["service", "create", "vpn", "--image", image_name(), "--publish", "51820:51820/udp"])
    };
    let mut site = Site::new("overlay-port", 1, 1).and_cluster();
    let refused = publish(&site.world).stderr;
    assert!(refused.contains("51820/udp is used by Warren itself"), "{refused}");

    site.power_off(1);
    until("the node is removed", || (site.world.warren_line("node rm node-1").code == 0).then_some(()));
    until("the port is free", || (publish(&site.world).code == 0).then_some(()));
}

#[test]
fn a_removed_machine_that_joins_again_gets_wireguards_port_back() {
    let mut site = Site::new("overlay-rejoin", 1, 1).and_cluster();
    wait_for_links(&site, "wireguard");
    site.kill(1, Daemon::Agent);
    until("the node is removed", || (site.world.warren_line("node rm node-1").code == 0).then_some(()));

    std::fs::remove_dir_all(site.machines[1].path("agent/identity")).expect("it exists");
    let token = site.world.warren_line("cluster token create --role worker").succeeded();
    let _ = site.cluster(1, &["join", "--token", token.trim(), &site.managers[0].address()]).succeeded();
    site.start(1, Daemon::Agent);
    site.wait_for_nodes(0, "READY", 2);
    wait_until_all_meet(&serve_on_each(&site));
}
