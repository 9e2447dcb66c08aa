//! Charts and events outlive the leader.

use std::{
    ops::RangeInclusive,
    path::{Path, PathBuf},
};

use warren_pki::Dialer;
use warren_proto::v1::{self, history_client::HistoryClient};
use warren_tests::{Cli as _, EXIT_ON_SIGTERM, Site, World, cluster::leader, until};

const STARTED: [&str; 3] = ["events", "--type", "container.started"];

/// Waits until the charts of the hour and of the day both have exactly two starts of `web`.
fn until_charted(socket: PathBuf) {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let dialer = Dialer::socket(socket).expect("a path");
    for seconds in [3600, 86_400] {
        until("the chart has both starts", || {
            let window = Some(std::time::Duration::from_secs(seconds).into());
            let request = v1::GetHistoryRequest { service: "web".to_owned(), window, ..Default::default() };
            let history = runtime.block_on(async { HistoryClient::new(dialer.lazy()).get_history(request).await });
            (history.ok()?.into_inner().start_times?.summary?.count == 2).then_some(())
        });
    }
}

/// Starts a client that makes 100 requests in ten seconds, and returns when the leader has counted some.
fn start_calls(world: &World, socket: &Path) {
    world.create("api", 1, &[], "trap exit TERM; touch /tmp/index.html; httpd -f -h /tmp -p 8000 & wait");
    let calls = "for i in $(seq 100); do until wget -qO- api:8000; do sleep 1; done; sleep 0.1; done";
    world.create("client", 1, &[], &format!("{calls} & {EXIT_ON_SIGTERM}"));
    until_counted(socket, 1..=100);
}

fn until_counted(socket: &Path, expected: RangeInclusive<u64>) {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let dialer = Dialer::socket(socket.to_owned()).expect("a path");
    until(&format!("the map has {expected:?} requests"), || {
        let request = v1::GetServiceMapRequest::default();
        let map = runtime.block_on(async { HistoryClient::new(dialer.lazy()).get_service_map(request).await });
        let count = map.ok()?.into_inner().edges.into_iter().find_map(|edge| edge.requests)?.count;
        eprintln!("{count} requests");
        expected.contains(&count).then_some(())
    });
}

fn until_listed(events: impl Fn() -> String) {
    until("each start is listed once", || (events().matches("container.started").count() == 4).then_some(()));
}

#[test]
fn a_restart_of_the_only_manager_keeps_charts_and_events() {
    let mut world = World::with_warren("kept-one");
    // A node's first report is only a baseline.
    world.wait_for_reports(1);
    world.create("web", 2, &[], EXIT_ON_SIGTERM);
    until_charted(world.path("w.sock"));
    start_calls(&world, &world.path("w.sock"));

    // The second restart would show what is saved again after it was loaded.
    for _ in 0..2 {
        let _ = world.manager.take().expect("it runs").terminate();
        let _ = world.agent.take().expect("it runs").terminate();
        world.start_manager();
        world.start_agent(&[]);
        world.wait_for_reports(2);
        until_counted(&world.path("w.sock"), 100..=100);
        until_charted(world.path("w.sock"));
        until_listed(|| world.warren(&STARTED).stdout);
    }
}

#[test]
fn a_leader_that_stops_leaves_charts_and_events_to_the_next() {
    let mut site = Site::of_three("kept-three");
    let old = leader(&site.managers);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let dialer = Dialer::socket(site.managers[old].socket()).expect("a path");
    until("all nodes have sent their baselines", || {
        let request = v1::ListServiceUsageRequest::default();
        let usage = runtime.block_on(async { HistoryClient::new(dialer.lazy()).list_service_usage(request).await });
        (usage.ok()?.into_inner().nodes.len() == 3).then_some(())
    });
    site.world.create("web", 2, &[], EXIT_ON_SIGTERM);
    until_charted(site.managers[old].socket());
    start_calls(&site.world, &site.managers[old].socket());

    site.managers[old].stop();
    let new = &site.managers[leader(&site.managers)];
    until_charted(new.socket());
    until_counted(&new.socket(), 100..=100);
    until_listed(|| new.warren(&STARTED).stdout);
}

#[test]
fn a_leader_that_was_cut_off_leaves_its_events_and_no_false_ones() {
    let site = Site::of_three("kept-cut");
    let old = leader(&site.managers);
    site.world.create("web", 1, &[], EXIT_ON_SIGTERM);
    let first_start =
        until("it is listed", || site.managers[old].warren(&STARTED).stdout.lines().last().map(str::to_owned));

    let other = (old + 1) % 3;
    site.hosts.cut_off(old);
    site.wait_for_nodes(other, "DOWN", 1);
    site.hosts.heal();
    let events = |kind| site.managers[other].warren(&["events", "--type", kind]).stdout;
    until("the new leader has its segment", || events("container.started").contains(&first_start).then_some(()));
    assert_eq!(events("node.down").matches("node.down").count(), 1, "{}", events("node.down"));
}
