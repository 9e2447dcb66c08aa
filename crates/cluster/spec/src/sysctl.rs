//! Sysctls that services may set.

/// A sysctl that a service may set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SafeSysctl {
    /// Its name, with dots.
    pub name: &'static str,
    /// Whether it belongs to the network namespace: not available to containers with the host network.
    pub network: bool,
}

const fn network(name: &'static str) -> SafeSysctl {
    SafeSysctl { name, network: true }
}

/// Sysctls that are namespaced and cannot take memory or CPU time from other containers: Kubernetes's safe set
/// (kubernetes.io, "Using sysctls in a Kubernetes Cluster") and settings of TCP, routing and shared memory.
/// Forwarding gains a container nothing, because its node drops packets from other addresses than the container's.
const SAFE: [SafeSysctl; 33] = [
    SafeSysctl { name: "kernel.shm_rmid_forced", network: false },
    SafeSysctl { name: "kernel.shmall", network: false },
    SafeSysctl { name: "kernel.shmmax", network: false },
    network("net.core.somaxconn"),
    network("net.ipv4.conf.all.accept_redirects"),
    network("net.ipv4.conf.all.forwarding"),
    network("net.ipv4.conf.all.rp_filter"),
    network("net.ipv4.conf.all.secure_redirects"),
    network("net.ipv4.conf.all.send_redirects"),
    network("net.ipv4.conf.all.src_valid_mark"),
    network("net.ipv4.ip_forward"),
    network("net.ipv4.ip_local_port_range"),
    network("net.ipv4.ip_local_reserved_ports"),
    network("net.ipv4.ip_nonlocal_bind"),
    network("net.ipv4.ip_unprivileged_port_start"),
    network("net.ipv4.ping_group_range"),
    network("net.ipv4.tcp_fin_timeout"),
    network("net.ipv4.tcp_keepalive_intvl"),
    network("net.ipv4.tcp_keepalive_probes"),
    network("net.ipv4.tcp_keepalive_time"),
    network("net.ipv4.tcp_max_syn_backlog"),
    network("net.ipv4.tcp_mtu_probing"),
    network("net.ipv4.tcp_retries2"),
    network("net.ipv4.tcp_rmem"),
    network("net.ipv4.tcp_slow_start_after_idle"),
    network("net.ipv4.tcp_syncookies"),
    network("net.ipv4.tcp_tw_reuse"),
    network("net.ipv4.tcp_wmem"),
    network("net.ipv6.conf.all.disable_ipv6"),
    network("net.ipv6.conf.all.forwarding"),
    network("net.ipv6.conf.default.disable_ipv6"),
    network("net.ipv6.conf.default.forwarding"),
    network("net.ipv6.conf.lo.disable_ipv6"),
];

/// Looks up a sysctl by name; `None` if services may not set it.
#[must_use]
pub fn sysctl(name: &str) -> Option<SafeSysctl> {
    SAFE.into_iter().find(|known| known.name == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_safe_sysctls_are_accepted() {
        assert_eq!(sysctl("net.core.somaxconn").map(|known| known.network), Some(true));
        assert_eq!(sysctl("kernel.shm_rmid_forced").map(|known| known.network), Some(false));
        assert_eq!(sysctl("kernel.panic"), None);
    }
}
