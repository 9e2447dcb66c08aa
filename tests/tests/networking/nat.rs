//! Workers behind NAT, with default settings.

use std::fs;

use warren_tests::{Cli as _, Daemon, Inside, Nat, Site, run, until};

const SERVER: &str = "hostname > /tmp/index.html; exec httpd -f -p 80 -h /tmp";

/// Starts a web server on each machine, which publishes port 8000 + its number.
pub(super) fn serve_on_each(site: &Site) -> Vec<Inside> {
    let serve = |at: usize| {
        let (name, here) = (format!("web{at}"), format!("--constraint=node.hostname=={}", Site::hostname(at)));
        let port = format!("--publish={}:80", 8000 + at);
        site.world.create(&name, 1, &[&here, &port, "--lost-after=10m", "--stop-timeout=1s"], SERVER);
        Inside::only(&site.world, &name)
    };
    (0..site.machines.len()).map(serve).collect()
}

pub(super) fn answers(client: &Inside, server: &Inside) -> bool {
    let answers_at = |address: &String| {
        let host = if address.contains(':') { format!("[{address}]") } else { address.clone() };
        client.enter(&["curl", "--noproxy", "*", "--max-time", "2", &format!("http://{host}/")])
            == server.enter(&["hostname"])
    };
    server.addresses.iter().all(answers_at)
}

pub(super) fn wait_until_all_meet<'a>(containers: impl IntoIterator<Item = &'a Inside> + Clone) {
    for client in containers.clone() {
        for server in containers.clone().into_iter().filter(|server| server.id != client.id) {
            let what = format!("{} reaches {}", client.addresses[0], server.addresses[0]);
            until(&what, || answers(client, server).then_some(()));
        }
    }
}

fn wait_until_healthy(site: &Site) {
    site.wait_for_nodes(0, "READY", site.machines.len());
    until("the cluster is healthy", || (site.world.warren_line("cluster health").code == 0).then_some(()));
}

#[test]
fn workers_behind_two_nats_meet_through_lost_mappings_addresses_agents_and_relays() {
    let site = Site::new("nat", 1, 3);
    let homes = [2, 3].map(|at| Nat::at_home(&site, at));
    let mut site = site.and_cluster();
    let web = serve_on_each(&site);
    wait_until_all_meet(&web);
    wait_until_healthy(&site);
    let shown = site.world.warren_line("node inspect node-2").succeeded();
    assert!(shown.contains(&format!("behind NAT at {}", site.address(2))), "{shown}");
    let published = run("curl", &["--noproxy", "*", "--max-time", "30", &format!("http://{}:8003/", site.address(1))]);
    assert_eq!(published.succeeded().trim(), web[3].enter(&["hostname"]));

    // A new agent must keep what the link has learned.
    site.kill(0, Daemon::Agent);
    site.start(0, Daemon::Agent);
    site.inside(0, || site.machines[0].wait_ready());
    assert!(answers(&web[0], &web[2]) && answers(&web[2], &web[3]));

    homes[1].set_public_address("198.51.100.77");
    wait_until_all_meet(&web);
    until("the manager has the new address", || {
        site.world.warren_line("node inspect node-3 --format json").stdout.contains("198.51.100.77").then_some(())
    });
    wait_until_healthy(&site);

    // Without its agent's pings, only the keepalive makes a new mapping.
    site.kill(2, Daemon::Agent);
    homes[0].set_public_address(site.address(2));
    until("the manager's container reaches home", || answers(&web[0], &web[2]).then_some(()));
    site.start(2, Daemon::Agent);
    wait_until_healthy(&site);

    site.hosts.unplug(0);
    wait_until_all_meet(&web[1..]);
}

#[test]
fn workers_outside_a_cloud_stay_with_a_manager_that_knows_only_its_private_address() {
    let site = Site::new("nat-cloud", 1, 2);
    let _routers = [Nat::in_cloud(&site, 0), Nat::at_home(&site, 2)];
    let mut site = site.and_cluster();
    let web = serve_on_each(&site);
    wait_until_all_meet(&web);

    for at in [1, 2] {
        let known = fs::read_to_string(site.machines[at].path("agent/managers.json")).expect("a file");
        assert_eq!(known, format!("[\"{}:7443\"]", site.address(0)));
        site.kill(at, Daemon::Agent);
        site.start(at, Daemon::Agent);
        site.inside(at, || site.machines[at].wait_ready());
    }
    wait_until_healthy(&site);
    let refused = site.world.warren_line("cluster update --overlay vxlan").failed(1);
    assert!(refused.contains("4789/udp does not pass"), "{refused}");
}
