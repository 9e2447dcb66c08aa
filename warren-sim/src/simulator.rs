//! The simulated network and time, in which every scenario runs.

use std::{panic::PanicHookInfo, sync::OnceLock, time::Duration};

use turmoil::Sim;

use crate::shared::Shared;

/// Duration of a step.
pub(crate) const TICK: Duration = Duration::from_millis(5);

/// Message of the first panic in any task.
static PANICKED: OnceLock<String> = OnceLock::new();

/// Records a panic, which ends the run.
pub(crate) fn panicked(what: &PanicHookInfo<'_>) {
    let _ = PANICKED.set(what.to_string());
}

/// Returns a network without machines.
pub(crate) fn build<'a>(seed: u64) -> Sim<'a> {
    turmoil::Builder::new()
        .rng_seed(seed)
        .tick_duration(TICK)
        .simulation_duration(Duration::from_secs(3600))
        .min_message_latency(Duration::from_millis(1))
        .max_message_latency(Duration::from_millis(20))
        .tcp_capacity(1 << 16)
        .enable_random_order()
        .build()
}

/// Advances by one step. Returns the time, or what has gone wrong on a machine.
pub(crate) fn step(sim: &mut Sim<'_>, shared: &Shared) -> Result<Duration, String> {
    sim.step().map_err(|error| format!("a machine failed: {error}"))?;
    shared.set_now(sim.elapsed());
    PANICKED.get().cloned().or_else(|| shared.failure()).map_or(Ok(sim.elapsed()), Err)
}
