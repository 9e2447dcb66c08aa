//! Benchmark of both overlays between two nodes, each against a bare link of its kind. It needs the kernel's WireGuard.

use warren_spec::Overlay;
use warren_tests::{Cli as _, Inside, Site};

use super::{
    LOADS, PAIRS, bare, in_turns,
    load::{Route, serve},
    routes::virtual_address,
};
use crate::{
    report::{Report, Table},
    section::Section,
};

pub(crate) const SECTION: Section = Section {
    name: "overlays",
    measure,
    programs: &["nginx", "wrk", "curl", "wg"],
    keys: &["overlays"],
    headline: None,
};

fn measure() -> Report {
    let site = Site::new("bench-overlays", 1, 1).and_cluster();
    let on = |name: &str, node: usize| {
        let constraint = format!("--constraint=node.hostname=={}", Site::hostname(node));
        Inside::of(&site.world, name, &[&constraint, "--readiness=running"])
    };
    let (server, client) = (on("server", 0), on("client", 1));
    let _nginx = serve(server.pid, site.world.directory.path());
    let address = virtual_address(&site.world, "server");

    let columns = ["", "bare link", "Warren's ratio", "quartiles"];
    let mut table = Table::new("overlays", &format!("median of {PAIRS} pairs"), &columns);
    for (overlay, name) in [(Overlay::WireGuard, "WireGuard"), (Overlay::Vxlan, "VXLAN")] {
        let _ = site.world.warren(&["cluster", "update", "--overlay", &name.to_lowercase()]).succeeded();
        let own = Route::new(&client.pid, &address);

        let others = Site::new("bench-bare", 1, 1);
        let [near, far] = [0, 1].map(|at| bare::behind(overlay, &others, at, 1 - at));
        let _nginx = serve(far.id(), others.world.directory.path());
        let theirs = Route::new(&near.id(), &bare::address(1));

        for (at, (label, load)) in LOADS.into_iter().enumerate() {
            let cells = in_turns([&own, &theirs], load).cells();
            table.row(if at == 0 { name } else { "" }, [label.to_owned()].into_iter().chain(cells));
        }
    }
    Report::new([table])
}
