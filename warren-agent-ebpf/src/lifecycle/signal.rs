//! Stop signals and the OOM killer.

use aya_ebpf::{
    helpers::{bpf_get_current_pid_tgid, bpf_ktime_get_ns},
    macros::{btf_tracepoint, map},
    maps::{HashMap, PerCpuArray},
    programs::BtfTracePointContext,
};
use warren_agent_ebpf::abi::{
    container::{Container, event, flag, outcome, state},
    counter,
};

use super::{container_cgroup, container_of, current_cgroup, emit};
use crate::{
    duty::{is_off_duty, is_on_duty},
    kernel::{Task, constant, int_argument, pointer_argument},
    maps::{CONFIG, add, count, entry, group_of, record_outcome},
};

const SIGKILL: i32 = 9;
const SIGCHLD: i32 = 17;
const SIGURG: i32 = 23;
/// `TRACE_SIGNAL_DELIVERED`. A SIGKILL for a process that is dying already has another result.
const DELIVERED: i32 = 0;
/// `TRACE_SIGNAL_IGNORED`: the target ignores the signal, or is PID 1 of its namespace and has no handler for it.
const IGNORED: i32 = 1;

/// A SIGKILL that has ended a process.
#[derive(Clone, Copy)]
struct Kill {
    /// Process and thread id of the sender; 0 once the kill has been counted.
    sender: u64,
    cgroup: u64,
    pid: u32,
    tgid: u32,
}

/// The latest kill on this CPU. The OOM killer sends its signal and marks its victim under one spin lock.
#[map]
static LAST_KILL: PerCpuArray<Kill> = PerCpuArray::with_max_entries(1, 0);
/// Processes that the OOM killer has ended, by group.
#[map]
static OOM_KILLS: HashMap<u32, u64> = HashMap::with_max_entries(2048, 0);

#[btf_tracepoint(function = "signal_generate")]
pub(crate) fn on_signal(ctx: BtfTracePointContext) -> i32 {
    let signal = int_argument(&ctx, 0);
    // Most signals are of these kinds: exits of children, and preemption by Go's scheduler.
    if signal == SIGCHLD || signal == SIGURG || !(1..=63).contains(&signal) || is_off_duty() {
        return 0;
    }
    let task = Task(pointer_argument(&ctx, 2));
    let target = task.cgroup_id();
    let result = int_argument(&ctx, 4);
    if signal == SIGKILL
        && result == DELIVERED
        && let Some(kill) = LAST_KILL.get_ptr_mut(0)
    {
        // SAFETY: this CPU's map value.
        unsafe {
            *kill = Kill { sender: bpf_get_current_pid_tgid(), cgroup: target, pid: task.pid(), tgid: task.tgid() }
        };
    }
    let Some((cgroup, container)) = container_of(target) else { return 0 };
    // SAFETY: a map value.
    unsafe { signalled(signal, result, task, cgroup, container) };
    0
}

#[inline(always)]
unsafe fn signalled(signal: i32, result: i32, task: Task, cgroup: u64, container: *mut Container) {
    // SAFETY: the caller passes a map value.
    unsafe {
        let begins_stop = signal == SIGKILL || ((*container).stop_signals >> (signal as u32 & 63)) & 1 == 1;
        if !begins_stop
            || (*container).init_tgid == 0
            || task.tgid() != (*container).init_tgid
            || (*container).flags & flag::EXIT_SEEN != 0
            // Signals from inside the container do not stop it.
            || container_cgroup(current_cgroup()) == cgroup
        {
            return;
        }
        let now = bpf_ktime_get_ns();
        if result == IGNORED && (*container).flags & flag::SIGNAL_IGNORED == 0 {
            (*container).flags |= flag::SIGNAL_IGNORED;
            record_outcome(cgroup, container, outcome::SIGNAL_IGNORED);
        }
        let first = (*container).stop_began_ns == 0;
        if first {
            (*container).stop_began_ns = now;
            (*container).stop_signal = signal as u32;
            (*container).state = state::STOPPING;
        }
        if signal == SIGKILL {
            let again = (*container).flags & flag::KILLED != 0;
            (*container).flags |= flag::KILLED;
            if !again {
                (*container).kill_ns = now;
            }
            if !first && !again {
                record_outcome(cgroup, container, outcome::ESCALATED);
                emit(event::ESCALATED, now, cgroup, now - (*container).stop_began_ns, container);
            }
        }
        if first {
            emit(event::STOP_BEGAN, now, cgroup, 0, container);
        }
    }
}

/// Counts an OOM kill. The kernel also marks every thread that needs memory while it exits, for whatever reason, so only
/// a mark that follows a kill counts.
#[btf_tracepoint(function = "mark_victim")]
pub(crate) fn on_oom(ctx: BtfTracePointContext) -> i32 {
    if !is_on_duty(counter::LIFECYCLE_RELOAD) {
        return 0;
    }
    let Some(kill) = LAST_KILL.get_ptr_mut(0) else { return 0 };
    // SAFETY: this CPU's map value.
    let kill = unsafe { &mut *kill };
    let victim = if constant(&CONFIG.oom_argument_is_pid) != 0 {
        int_argument(&ctx, 0) as u32
    } else {
        Task(pointer_argument(&ctx, 0)).pid()
    };
    if kill.pid != victim || kill.sender != bpf_get_current_pid_tgid() {
        return 0;
    }
    kill.sender = 0;
    match entry(&OOM_KILLS, &group_of(kill.cgroup), &0) {
        // SAFETY: a map value.
        Some(kills) => unsafe { add(kills, 1) },
        None => count(counter::LIFECYCLE_MAP_FULL),
    }
    if let Some((_, container)) = container_of(kill.cgroup) {
        // SAFETY: a map value; the helper has no requirements.
        unsafe {
            (*container).flags |= if kill.tgid == (*container).init_tgid { flag::OOM_FIRST } else { flag::OOM_OTHER };
            (*container).oom_ns = bpf_ktime_get_ns();
            (*container).oom_kills += 1;
        }
    }
    0
}
