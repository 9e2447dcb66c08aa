//! Random faults and operations, one round after the other, in the cluster of docs/get-started.md while it has clients.
//! `cargo xtask soak` sets the duration and the seed. The seed determines the rounds, but not the timing of processes.

mod clients;
mod database;
mod invariants;
mod plan;
mod stage;

use std::{
    env,
    time::{Duration, Instant},
};

use self::stage::Stage;

fn setting(variable: &str, default: u64) -> u64 {
    env::var(variable).map_or(default, |value| value.parse().expect("a number"))
}

fn seed() -> u64 {
    setting("WARREN_SOAK_SEED", 1)
}

#[test]
fn the_cluster_serves_through_random_faults() {
    soak(Stage::new());
}

#[test]
fn the_cluster_loses_no_row_of_a_database_through_random_faults() {
    soak(Stage::new().with_database(seed()));
}

fn soak(mut stage: Stage) {
    let (minutes, seed) = (setting("WARREN_SOAK_MINUTES", 2), seed());
    let end = Instant::now() + Duration::from_secs(60 * minutes);
    let mut report = Vec::new();
    for (number, round) in (1..).zip(plan::rounds(seed)).take_while(|_| Instant::now() < end) {
        // In UTC, like the logs.
        let time = warren_tests::run("date", &["-u", "+%T.%3N"]).succeeded();
        let title = format!("round {number} at {}: {round}", time.trim());
        eprintln!("{title}");
        let history = stage.play(round);
        eprintln!("    {history}");
        for violation in invariants::violations(round, &history) {
            eprintln!("    VIOLATION: {violation}");
            report.push(format!("{title}: {violation}"));
        }
        if history.recovered.is_err() {
            stage.reboot();
        }
    }
    report.extend(stage.finish().err());
    assert!(
        report.is_empty(),
        "repeat with `cargo xtask soak --minutes {minutes} --seed {seed}`\n{}",
        report.join("\n")
    );
}
