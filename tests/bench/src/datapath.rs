//! Benchmark of what each packet of an application pays for Warren's rules and probes.

mod load;
mod routes;

use self::{
    load::{Load, Route},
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
    programs: &["containerd", "dockerd", "nginx", "wrk", "curl", "perf"],
    keys: &["datapath"],
    headline: Some("request rate between containers, with all probes and kept connections: on one node; on two"),
};

/// Many short ones, because a virtual machine's speed changes from second to second.
const PAIRS: usize = 31;
const PATHS: [&str; 3] = ["container to container; Docker", "published port; Docker", "between nodes; bare VXLAN"];
const LOADS: [(&str, Load); 3] =
    [("kept connections", Load::Kept), ("new connections", Load::New), ("bulk, MiB", Load::Bulk)];

/// A load on one of Warren's routes, in turns with its counterpart.
struct Paired {
    their_rate: f64,
    /// Of the ratios.
    quartiles: [f64; 3],
}

fn measure() -> Report {
    let theirs = Routes::of_alternatives();
    let mut own = Routes::of_warren();
    let few = compare(&own, &theirs);
    let (profiles, probes_share) = profiles(&own, &theirs);
    own.assert_counted();
    own.add_services();
    let many = compare(&own, &theirs);

    let columns = ["", "their rate", "Warren's ratio", "quartiles", "with 1000 services", "against 2"];
    let mut rates = Table::new("datapath", &format!("median of {PAIRS} pairs"), &columns);
    for (at, (few, many)) in few.iter().zip(&many).enumerate() {
        let [low, middle, high] = few.quartiles;
        let cells = [
            LOADS[at % LOADS.len()].0.to_owned(),
            per_second(few.their_rate),
            format!("{middle:.2}"),
            format!("{low:.2} to {high:.2}"),
            format!("{:.2}", many.quartiles[1]),
            ratio(many.quartiles[1], middle),
        ];
        rates.row(if at % LOADS.len() == 0 { PATHS[at / LOADS.len()] } else { "" }, cells);
    }
    let [local, remote] = [0, 2].map(|path| few[path * LOADS.len()].quartiles[1]);
    let headline = format!("{local:.2}, with {probes_share:.1} % of the CPU in the probes; {remote:.2}");
    Report::new([rates, profiles]).with_headline(headline, "Docker: 1; bare VXLAN without rules: 1".to_owned())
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

/// Also returns the share of the eBPF programs in the first row.
fn profiles(own: &Routes, theirs: &Routes) -> (Table, f64) {
    let columns = ["", "Warren: netfilter", "eBPF", "theirs: netfilter", "eBPF"];
    let mut table = Table::new("datapath", "CPU samples of client and server", &columns);
    let mut first = None;
    for (at, path) in PATHS.into_iter().enumerate() {
        for (label, (name, load)) in [(path, LOADS[0]), ("", LOADS[1])] {
            let shares = [own, theirs].map(|routes| routes.by_path[at].shares(load)).concat();
            first.get_or_insert(shares[1]);
            table.row(label, [name.to_owned()].into_iter().chain(shares.iter().map(|share| format!("{share:.1} %"))));
        }
    }
    (table, first.expect("a row"))
}
