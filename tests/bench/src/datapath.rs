//! Benchmark of what each packet of an application pays for Warren's rules and probes.

mod bare;
mod load;
pub(crate) mod overlays;
mod routes;

use self::{
    load::{Load, Route, Shares},
    routes::Routes,
};
use crate::{
    measuring::{median, percentile},
    report::{Report, Table, per_second, ratio},
    section::Section,
};

pub(crate) const SECTION: Section = Section {
    name: "datapath",
    measure,
    programs: &["containerd", "dockerd", "nginx", "wrk", "curl", "perf", "tc"],
    keys: &["datapath"],
    headline: Some(
        "request rate between containers, with all probes and kept connections: on one node; on two, with VXLAN",
    ),
};

/// Many short ones, because a virtual machine's speed changes from second to second.
const PAIRS: usize = 31;
const PATHS: [&str; 5] = [
    "container to container; Docker",
    "the same; Docker with `br_netfilter`",
    "published port; Docker",
    "between nodes; bare VXLAN",
    "container to container; Warren without the shortcut",
];
const LOADS: [(&str, Load); 3] =
    [("kept connections", Load::Kept), ("new connections", Load::New), ("bulk, MiB", Load::Bulk)];

/// A load on one of Warren's routes, in turns with its counterpart.
struct Paired {
    their_rate: f64,
    /// Of the ratios.
    quartiles: [f64; 3],
}

impl Paired {
    /// Returns their rate, the median of the ratios, and its quartiles.
    fn cells(&self) -> [String; 3] {
        let [low, middle, high] = self.quartiles;
        [per_second(self.their_rate), format!("{middle:.2}"), format!("{low:.2} to {high:.2}")]
    }
}

fn measure() -> Report {
    let mut theirs = Routes::of_alternatives();
    let mut own = Routes::of_warren();
    theirs.by_path.push(own.without_shortcut());
    let few = compare(&own, &theirs);
    let [own_shares, their_shares] = [&own, &theirs].map(profile);
    own.assert_counted();
    own.add_services();
    let many = compare(&own, &theirs);
    let profiles = profile_table(&own_shares, &profile(&own), &their_shares);

    let columns = ["", "their rate", "Warren's ratio", "quartiles", "with 1000 services", "against 2"];
    let mut rates = Table::new("datapath", &format!("median of {PAIRS} pairs"), &columns);
    for (at, (few, many)) in few.iter().zip(&many).enumerate() {
        let with_many = [format!("{:.2}", many.quartiles[1]), ratio(many.quartiles[1], few.quartiles[1])];
        let cells = [LOADS[at % LOADS.len()].0.to_owned()].into_iter().chain(few.cells()).chain(with_many);
        rates.row(if at % LOADS.len() == 0 { PATHS[at / LOADS.len()] } else { "" }, cells);
    }
    let [local, filtered, remote] = [0, 1, 3].map(|path| few[path * LOADS.len()].quartiles[1]);
    let probes = own_shares[0].probes;
    let headline = format!("{local:.2}, with {probes:.1} % of the CPU in eBPF; {remote:.2}");
    let others = format!("Docker: 1, with `br_netfilter` {:.2}; bare VXLAN: 1", local / filtered);
    Report::new([rates, profiles]).with_headline(headline, others)
}

/// Measures each load on each path.
fn compare(own: &Routes, theirs: &Routes) -> Vec<Paired> {
    let paths = own.by_path.iter().zip(&theirs.by_path);
    paths.flat_map(|(own, theirs)| LOADS.map(|(_, load)| in_turns([own, theirs], load))).collect()
}

fn in_turns(routes: [&Route; 2], load: Load) -> Paired {
    let pair = |number: usize| {
        let mut rates = [0.0; 2];
        for side in [number % 2, 1 - number % 2] {
            rates[side] = routes[side].rate(load);
        }
        (rates[0] / rates[1], rates[1])
    };
    let (mut ratios, mut rates): (Vec<_>, Vec<_>) = (0..PAIRS).map(pair).unzip();
    Paired { their_rate: median(&mut rates), quartiles: [25, 50, 75].map(|percent| percentile(&mut ratios, percent)) }
}

/// Profiles kept and new connections on each path.
fn profile(routes: &Routes) -> Vec<Shares> {
    routes.by_path.iter().flat_map(|route| [Load::Kept, Load::New].map(|load| route.shares(load))).collect()
}

fn profile_table(own: &[Shares], with_many: &[Shares], theirs: &[Shares]) -> Table {
    let columns = ["", "Warren: netfilter", "with 1000 services", "eBPF", "theirs: netfilter", "eBPF"];
    let mut table = Table::new("datapath", "CPU samples of client and server", &columns);
    let rows = PATHS.into_iter().flat_map(|path| [(path, LOADS[0].0), ("", LOADS[1].0)]);
    for (at, (path, load)) in rows.enumerate() {
        let shares =
            [own[at].netfilter, with_many[at].netfilter, own[at].probes, theirs[at].netfilter, theirs[at].probes];
        table.row(path, [load.to_owned()].into_iter().chain(shares.map(|share| format!("{share:.1} %"))));
    }
    table
}
