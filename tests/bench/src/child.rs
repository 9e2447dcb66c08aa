//! Runs a section's process with a time limit, and ends all processes that it leaves behind.
//!
//! Shims and containers leave their process group and outlive their parents. The harness is a subreaper, so they become
//! its children. It signals only its children and those of the section, never another process of the machine.

use std::{
    fs, io,
    process::{Command, Stdio},
    sync::mpsc::{self, Receiver, RecvTimeoutError},
    thread,
    time::{Duration, Instant},
};

use rustix::{
    io::retry_on_intr,
    process::{Pid, Signal, WaitOptions, WaitStatus, getpid, kill_process, set_child_subreaper, wait},
};

/// Time for an interrupted section to fail and clean up. Most of its waits give up after two minutes.
const GRACE_PERIOD: Duration = Duration::from_secs(3 * 60);
/// Time for killed processes to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs a command, and fails unless it succeeds in time. This process must have no other children.
pub(crate) fn run(command: &mut Command, time_limit: Duration) -> io::Result<()> {
    set_child_subreaper(Some(getpid()))?;
    let child = command.stdin(Stdio::null()).spawn()?;
    let section = Pid::from_child(&child);

    let (running, ended) = mpsc::channel();
    let watchdog = thread::spawn(move || enforce_time_limit(section, time_limit, &ended));
    let status = reap_until(section);
    drop(running);
    let in_time = watchdog.join().expect("the watchdog does not panic");
    kill_orphans();

    in_time?;
    match status?.exit_status() {
        Some(0) => Ok(()),
        Some(code) => Err(io::Error::other(format!("it exited with code {code}; see its output above"))),
        None => Err(io::Error::other("it was ended by a signal")),
    }
}

/// Waits for the section. Orphans are reaped meanwhile, as init would: a zombie may be taken for a running process.
fn reap_until(section: Pid) -> io::Result<WaitStatus> {
    loop {
        if let Some((process, status)) = retry_on_intr(|| wait(WaitOptions::empty()))?
            && process == section
        {
            return Ok(status);
        }
    }
}

/// Ends the section and fails, unless the sender of `ended` is dropped in time.
fn enforce_time_limit(section: Pid, time_limit: Duration, ended: &Receiver<()>) -> io::Result<()> {
    let ends_within = |time| ended.recv_timeout(time) != Err(RecvTimeoutError::Timeout);
    if ends_within(time_limit) {
        return Ok(());
    }

    // Only the section's `World` can remove its mounts, cgroups and pinned eBPF programs. Without the programs that it
    // waits for, the section panics and drops it. That needs containerd, to remove the containers.
    for program in children(section).into_iter().filter(|program| !is_containerd(*program)) {
        let _ = kill_process(program, Signal::TERM);
    }
    let mut message = format!("it did not finish within {} minutes", time_limit.as_secs() / 60);
    if !ends_within(GRACE_PERIOD) {
        let _ = kill_process(section, Signal::KILL);
        message.push_str(" and was killed; eBPF programs that it left in /sys/fs/bpf may have slowed later sections");
    }
    Err(io::Error::other(message))
}

/// Kills this process's children, then theirs, which it inherits, and so on.
fn kill_orphans() {
    let began = Instant::now();
    loop {
        while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {}
        let orphans = children(getpid());
        if orphans.is_empty() {
            return;
        }
        if began.elapsed() > KILL_TIMEOUT {
            eprintln!("warning: these processes have not exited after SIGKILL: {orphans:?}");
            return;
        }

        for orphan in orphans {
            let _ = kill_process(orphan, Signal::KILL);
        }
        thread::sleep(Duration::from_millis(20));
    }
}

/// Lists the children of all threads of a process.
fn children(process: Pid) -> Vec<Pid> {
    let threads = fs::read_dir(format!("/proc/{}/task", process.as_raw_nonzero())).into_iter().flatten().flatten();
    let lists: Vec<_> = threads.filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok()).collect();
    lists.join(" ").split_whitespace().filter_map(|id| Pid::from_raw(id.parse().ok()?)).collect()
}

fn is_containerd(process: Pid) -> bool {
    fs::read_to_string(format!("/proc/{}/comm", process.as_raw_nonzero())).is_ok_and(|name| name.trim() == "containerd")
}
