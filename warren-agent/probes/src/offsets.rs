//! Reads the field offsets that the programs need from the running kernel's BTF.

use std::fs;

use warren_agent_ebpf::abi::Offsets;

use super::{Error, btf::Btf};

const KERNEL_BTF: &str = "/sys/kernel/btf/vmlinux";

/// Field offsets and properties of the running kernel that the programs need.
#[derive(Clone, Copy, Debug)]
pub(super) struct Kernel {
    pub(super) offsets: Offsets,
    /// Whether the argument of the OOM tracepoint is a PID, as before 6.1.
    pub(super) oom_argument_is_pid: bool,
}

/// Reads the type information of the running kernel.
pub(super) fn kernel_btf() -> Result<Btf, Error> {
    Btf::parse(&fs::read(KERNEL_BTF).map_err(Error::NoBtf)?)
}

impl Kernel {
    pub(super) fn from_btf(btf: &Btf) -> Result<Self, Error> {
        let offsets = Offsets {
            task_real_parent: btf.offset("task_struct", "real_parent")?,
            task_tgid: btf.offset("task_struct", "tgid")?,
            task_pid: btf.offset("task_struct", "pid")?,
            task_exit_code: btf.offset("task_struct", "exit_code")?,
            task_signal: btf.offset("task_struct", "signal")?,
            task_mm: btf.offset("task_struct", "mm")?,
            task_cgroups: btf.offset("task_struct", "cgroups")?,
            task_thread_pid: btf.offset("task_struct", "thread_pid")?,
            task_cred: btf.offset("task_struct", "cred")?,
            cred_cap_effective: btf.offset("cred", "cap_effective")?,
            cred_user_ns: btf.offset("cred", "user_ns")?,
            user_namespace_level: btf.offset("user_namespace", "level")?,
            pid_level: btf.offset("pid", "level")?,
            signal_live: btf.offset("signal_struct", "live")?,
            mm_arg_start: btf.offset("mm_struct", "arg_start")?,
            mm_arg_end: btf.offset("mm_struct", "arg_end")?,
            css_set_dfl_cgrp: btf.offset("css_set", "dfl_cgrp")?,
            cgroup_kn: btf.offset("cgroup", "kn")?,
            cgroup_root: btf.offset("cgroup", "root")?,
            cgroup_level: btf.offset("cgroup", "level")?,
            cgroup_parent: btf.offset("cgroup", "self")? + btf.offset("cgroup_subsys_state", "parent")?,
            root_hierarchy_id: btf.offset("cgroup_root", "hierarchy_id")?,
            kernfs_id: btf.offset("kernfs_node", "id")?,
            sock_num: btf.offset("sock_common", "skc_num")?,
            sock_family: btf.offset("sock_common", "skc_family")?,
            sock_rcv_saddr: btf.offset("sock_common", "skc_rcv_saddr")?,
            // Missing in kernels that were built without IPv6.
            sock_v6_rcv_saddr: btf.offset("sock_common", "skc_v6_rcv_saddr").unwrap_or(0),
        };
        if btf.offset("cgroup", "self")? != 0 {
            return Err(Error::Btf("field `self` of struct cgroup is not at offset 0".to_owned()));
        }
        if btf.offset("sock", "__sk_common")? != 0 {
            return Err(Error::Btf("struct sock does not begin with its sock_common".to_owned()));
        }
        let oom_argument_is_pid = btf.tracepoint_argument_is_pointer("mark_victim", 0) == Some(false);
        Ok(Self { offsets, oom_argument_is_pid })
    }
}
