//! Charts and events outlive the leader.

use std::path::PathBuf;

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

fn until_listed(events: impl Fn() -> String) {
    until("both starts are listed once", || (events().matches("container.started").count() == 2).then_some(()));
}

#[test]
fn a_restart_of_the_only_manager_keeps_charts_and_events() {
    let mut world = World::with_warren("kept-one");
    // A node's first report is only a baseline.
    world.wait_for_reports(1);
    world.create("web", 2, &[], EXIT_ON_SIGTERM);
    until_charted(world.path("w.sock"));

    // The second restart would show what is saved again after it was loaded.
    for _ in 0..2 {
        let _ = world.manager.take().expect("it runs").terminate();
        world.start_manager();
        world.wait_for_reports(2);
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

    site.managers[old].stop();
    let new = &site.managers[leader(&site.managers)];
    until_charted(new.socket());
    until_listed(|| new.warren(&STARTED).stdout);
}
