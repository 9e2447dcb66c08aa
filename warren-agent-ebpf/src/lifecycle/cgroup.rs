//! Cgroups: associates them with their runtime's operation, and detects when they are empty or removed.

use aya_ebpf::{
    bindings::BPF_ANY, helpers::bpf_ktime_get_ns, macros::btf_tracepoint, macros::map, maps::PerCpuArray,
    programs::BtfTracePointContext,
};
use warren_agent_ebpf::abi::{
    ID_LEN,
    container::{Container, DEFAULT_STOP_SIGNALS, Operation, duration, event, flag, operation, outcome, state},
    counter,
};

use super::{clear, container_of, current_tgid, emit, exit::STATUS_SIGNAL};
use crate::{
    duty::{is_off_duty, is_on_duty},
    kernel::{Cgroup, Task, int_argument, pointer_argument},
    maps::{ALIASES, CONTAINERS, GROUPS, IDS, OPERATIONS, count, record_duration, record_outcome},
    provisional::initial_group,
};

/// Buffer for a new container, too large for the stack. Both programs that use it run under the kernel's cgroup lock.
#[map]
static CONTAINER_SCRATCH: PerCpuArray<Container> = PerCpuArray::with_max_entries(1, 0);

/// Links a cgroup that a runtime creates itself (cgroupfs driver). A runtime that clones the container's process
/// directly into it, as crun does, never raises `cgroup_attach_task`.
#[btf_tracepoint(function = "cgroup_mkdir")]
pub(crate) fn on_cgroup_mkdir(ctx: BtfTracePointContext) -> i32 {
    let cgroup = Cgroup(pointer_argument(&ctx, 0));
    if !cgroup.is_v2() || is_off_duty() {
        return 0;
    }
    match OPERATIONS.get_ptr_mut(current_tgid()) {
        // SAFETY: a map value.
        Some(operation) => unsafe { link(operation, cgroup) },
        None => inherit(cgroup),
    }
    0
}

/// Links a cgroup that systemd creates and into which it moves a runtime's child. Only the task's parent shows which
/// container it belongs to.
#[btf_tracepoint(function = "cgroup_attach_task")]
pub(crate) fn on_cgroup_attach(ctx: BtfTracePointContext) -> i32 {
    let cgroup = Cgroup(pointer_argument(&ctx, 0));
    if !cgroup.is_v2() || is_off_duty() || CONTAINERS.get_ptr(cgroup.id()).is_some() {
        return 0;
    }
    let Some(parent) = Task(pointer_argument(&ctx, 2)).real_parent() else { return 0 };
    if let Some(operation) = OPERATIONS.get_ptr_mut(parent.tgid()) {
        // SAFETY: a map value.
        unsafe { link(operation, cgroup) };
    }
    0
}

/// Assigns `cgroup` to the container of `operation`. A runtime may create parent cgroups first: the deepest one is
/// used.
#[inline(always)]
unsafe fn link(operation: *mut Operation, cgroup: Cgroup) {
    let id = cgroup.id();
    let level = cgroup.level();
    let Some(container) = CONTAINER_SCRATCH.get_ptr_mut(0) else { return };
    // SAFETY: both are map values, and the scratch is this CPU's.
    unsafe {
        let earlier = (*operation).cgroup;
        if earlier != 0 {
            if level <= (*operation).level {
                return;
            }
            let _ = CONTAINERS.remove(earlier);
            let _ = GROUPS.remove(earlier);
        }
        (*operation).cgroup = id;
        (*operation).level = level;

        clear(container);
        (*container).create_began_ns = (*operation).began_ns;
        (*container).cgroup_made_ns = bpf_ktime_get_ns();
        (*container).state = state::CREATING;
        (*container).operation = (*operation).kind;
        (*container).group = (*operation).group;
        (*container).flags = (*operation).flags;
        (*container).ports = (*operation).ports;
        (*container).stop_signals =
            if (*operation).stop_signals == 0 { DEFAULT_STOP_SIGNALS } else { (*operation).stop_signals };
        core::ptr::copy_nonoverlapping(
            (&raw const (*operation).id).cast::<[u64; ID_LEN / 8]>(),
            (&raw mut (*container).id).cast::<[u64; ID_LEN / 8]>(),
            1,
        );
        let stored = CONTAINERS.insert(id, *container, BPF_ANY.into()).is_ok()
            && IDS.insert((*operation).id, id, BPF_ANY.into()).is_ok()
            && GROUPS.insert(id, initial_group(&*operation), BPF_ANY.into()).is_ok();
        if !stored {
            count(counter::LIFECYCLE_MAP_FULL);
        }
    }
}

/// Assigns a cgroup that was created inside a container's cgroup, for example by systemd in the container, to that
/// container.
#[inline(always)]
fn inherit(cgroup: Cgroup) {
    let Some(parent) = cgroup.parent() else { return };
    let Some((owner, container)) = container_of(parent.id()) else { return };
    let id = cgroup.id();
    // The agent may have changed the container's group since its creation.
    // SAFETY: map values.
    let group = unsafe { GROUPS.get(owner).copied().unwrap_or((*container).group) };
    if ALIASES.insert(id, owner, BPF_ANY.into()).is_err() || GROUPS.insert(id, group, BPF_ANY.into()).is_err() {
        count(counter::LIFECYCLE_MAP_FULL);
    }
}

#[btf_tracepoint(function = "cgroup_notify_populated")]
pub(crate) fn on_cgroup_populated(ctx: BtfTracePointContext) -> i32 {
    if int_argument(&ctx, 2) != 0 {
        return 0;
    }
    let cgroup = Cgroup(pointer_argument(&ctx, 0));
    if !cgroup.is_v2() || !is_on_duty(counter::LIFECYCLE_RELOAD) {
        return 0;
    }
    let id = cgroup.id();
    let Some(container) = CONTAINERS.get_ptr_mut(id) else { return 0 };
    // SAFETY: a map value.
    unsafe { emptied(id, container) };
    0
}

#[inline(always)]
unsafe fn emptied(id: u64, container: *mut Container) {
    // SAFETY: the caller passes a map value.
    unsafe {
        if (*container).state == state::EXITED {
            return;
        }
        let now = bpf_ktime_get_ns();
        (*container).emptied_ns = now;
        let mut took = 0;
        if (*container).payload_ns == 0 && (*container).flags & flag::SEEDED == 0 {
            // The runtime that creates it still runs, and its exit will report the failure.
            if (*container).state == state::CREATING {
                return;
            }
            if (*container).flags & flag::SANDBOXED == 0 {
                (*container).flags |= flag::START_FAILED;
                record_outcome(id, container, outcome::START_FAILED);
            }
        } else {
            let status = (*container).exit_status;
            // Shells and the JVM handle the signal, and then exit with this code.
            let reports_signal = status == (128 + (*container).stop_signal) << 8;
            let outcome = if (*container).flags & flag::OOM != 0 {
                outcome::OOM
            } else if status == 0 {
                outcome::COMPLETED
            } else if (*container).stop_began_ns != 0 && (status & STATUS_SIGNAL != 0 || reports_signal) {
                outcome::KILLED
            } else {
                outcome::ERROR
            };
            record_outcome(id, container, outcome);
            if (*container).stop_began_ns != 0 {
                took = now - (*container).stop_began_ns;
                record_duration(id, container, duration::STOP, took);
            }
        }
        (*container).state = state::EXITED;
        emit(event::STOPPED, now, id, took, container);
    }
}

#[btf_tracepoint(function = "cgroup_rmdir")]
pub(crate) fn on_cgroup_rmdir(ctx: BtfTracePointContext) -> i32 {
    let cgroup = Cgroup(pointer_argument(&ctx, 0));
    if !cgroup.is_v2() || is_off_duty() {
        return 0;
    }
    let id = cgroup.id();
    let _ = GROUPS.remove(id);
    crate::runqueue::forget(id);
    // A container inside a container, as on a Kubernetes node in Docker, is in both `ALIASES` and `CONTAINERS`.
    let _ = ALIASES.remove(id);
    let Some(container) = CONTAINERS.get_ptr_mut(id) else { return 0 };
    // SAFETY: a map value.
    unsafe {
        // A failed create removes its cgroup before the runtime exits; that exit is reported instead.
        if (*container).state != state::CREATING || (*container).operation != operation::CREATE {
            let now = bpf_ktime_get_ns();
            emit(event::REMOVED, now, id, 0, container);
        }
        // If the container was restarted, its container id may already map to a new cgroup.
        if IDS.get((*container).id).is_some_and(|current| *current == id) {
            let _ = IDS.remove((*container).id);
        }
    }
    let _ = CONTAINERS.remove(id);
    0
}
