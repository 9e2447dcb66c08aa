//! Drops the capabilities of `warren-agent observe` that only loading the probes needs. A child process loads the
//! probes and exits.

use std::{
    env,
    process::{Command, ExitCode, Stdio},
};

use rustix::thread::{CapabilitySet, CapabilitySets, capabilities, set_capabilities, set_no_new_privs};

use super::fail;

/// Capabilities that are kept: to read maps (before Linux 5.19), to open other users' files, and to bind ports below
/// 1024.
const KEPT: CapabilitySet = CapabilitySet::BPF
    .union(CapabilitySet::DAC_OVERRIDE)
    .union(CapabilitySet::DAC_READ_SEARCH)
    .union(CapabilitySet::NET_BIND_SERVICE);

/// Loads the probes in another process with the same arguments, and gives up the capabilities that only this needs.
/// Must be called while the process has one thread, because each thread has its own capabilities.
///
/// Returns why the kernel has not accepted the probes, which that process prints on its standard output.
///
/// # Errors
///
/// The exit code, after the reason was printed.
pub(super) fn load_and_drop() -> Result<Option<String>, ExitCode> {
    let mut loader = Command::new("/proc/self/exe");
    loader.args(env::args_os().skip(1)).arg("--load-only").stderr(Stdio::inherit());
    let failed = |what: &'static str, error: anyhow::Error| fail(&error.context(what));
    let loaded = loader.output().map_err(|error| failed("starting the process that loads the probes", error.into()))?;
    if !loaded.status.success() {
        // It has printed the reason.
        let code = loaded.status.code().and_then(|code| u8::try_from(code).ok());
        return Err(code.map_or(ExitCode::FAILURE, ExitCode::from));
    }
    drop_capabilities().map_err(|error| failed("giving up capabilities", error.into()))?;
    let absence = String::from_utf8_lossy(&loaded.stdout).trim_end().to_owned();
    Ok((!absence.is_empty()).then_some(absence))
}

fn drop_capabilities() -> rustix::io::Result<()> {
    // Otherwise a program that this process executes as root would have all of them again.
    set_no_new_privs(true)?;
    let own = capabilities(None)?;
    // Older engines do not know CAP_BPF, and can only grant the capability from which it was split.
    let substitute =
        if own.permitted.contains(CapabilitySet::BPF) { CapabilitySet::empty() } else { CapabilitySet::SYS_ADMIN };
    let kept = |set: CapabilitySet| set.intersection(KEPT | substitute);
    set_capabilities(
        None,
        CapabilitySets {
            effective: kept(own.effective),
            permitted: kept(own.permitted),
            inheritable: CapabilitySet::empty(),
        },
    )
}
