//! Writes the containers' `/etc/hosts`, `/etc/hostname` and `/etc/resolv.conf`.

use std::{
    fs, io,
    net::{IpAddr, Ipv4Addr},
    path::PathBuf,
};

use warren_dns::search_domain;
use warren_spec::Stack;

use super::RESOLVER;

const RESOLV_CONF: &str = "/etc/resolv.conf";

/// Containers' `/etc/hosts`, `/etc/hostname` and `/etc/resolv.conf`, in one directory per container.
#[derive(Clone, Debug)]
pub(crate) struct EtcFiles {
    directory: PathBuf,
    domain: String,
}

/// A file on the node and its path in the container.
pub(crate) type EtcMount = (PathBuf, &'static str);

impl EtcFiles {
    pub(super) fn new(directory: PathBuf, domain: &str) -> Self {
        Self { directory, domain: domain.to_owned() }
    }

    /// Writes the files of a container. With `addresses` empty, the container has no network and gets no `resolv.conf`.
    pub(crate) fn write(
        &self,
        container: &str,
        stack: &Stack,
        hostname: &str,
        addresses: &[IpAddr],
    ) -> io::Result<Vec<EtcMount>> {
        let directory = self.directory.join(container);
        fs::create_dir_all(&directory)?;
        let mut hosts = String::from("127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n");
        let short = hostname.split_once('.').map_or(String::new(), |(short, _)| format!(" {short}"));
        // Programs expect to resolve their own hostname, even without a network.
        let own = if addresses.is_empty() { &[IpAddr::V4(Ipv4Addr::LOCALHOST)] } else { addresses };
        for address in own {
            hosts += &format!("{address}\t{hostname}{short}\n");
        }
        let mut files = vec![("hosts", "/etc/hosts", hosts), ("hostname", "/etc/hostname", format!("{hostname}\n"))];
        if !addresses.is_empty() {
            let search = search_domain(stack, &self.domain);
            // Names without dots are looked up as services first. The resolver's default timeout would be five seconds.
            let resolv = format!("nameserver {RESOLVER}\nsearch {search}\noptions ndots:1 timeout:2 attempts:2\n");
            files.push(("resolv.conf", RESOLV_CONF, resolv));
        }
        let mut mounted = Vec::new();
        for (name, target, text) in files {
            let path = directory.join(name);
            fs::write(&path, text)?;
            mounted.push((path, target));
        }
        Ok(mounted)
    }

    pub(super) fn remove(&self, container: &str) {
        // Containers in the node's network rarely have files here.
        let _ = fs::remove_dir_all(self.directory.join(container));
    }

    pub(super) fn keep_only(&self, keep: impl Fn(&str) -> bool) {
        let entries = fs::read_dir(&self.directory).into_iter().flatten().flatten();
        for name in entries.filter_map(|entry| entry.file_name().into_string().ok()) {
            if !keep(&name) {
                self.remove(&name);
            }
        }
    }

    /// Returns the node's own files, for a container in the node's network.
    pub(crate) fn of_the_node(&self, container: &str, stack: &Stack) -> io::Result<Vec<EtcMount>> {
        let mut resolv_conf = PathBuf::from(RESOLV_CONF);
        if let Some(text) = fs::read_to_string(RESOLV_CONF).ok().and_then(|text| self.searching_in(stack, &text)) {
            let directory = self.directory.join(container);
            fs::create_dir_all(&directory)?;
            resolv_conf = directory.join("resolv.conf");
            fs::write(&resolv_conf, text)?;
        }
        let files = [(PathBuf::from("/etc/hosts"), "/etc/hosts"), (resolv_conf, RESOLV_CONF)];
        Ok(files.into_iter().filter(|(file, _)| file.exists()).collect())
    }

    /// Rewrites a node's `resolv.conf` that leads short names to the stack `default`, so that it leads them to `stack`.
    /// Returns `None` if it needs no change.
    fn searching_in(&self, stack: &Stack, resolv_conf: &str) -> Option<String> {
        let is_domain = |word: &str| word.trim_end_matches('.').eq_ignore_ascii_case(self.domain.trim_end_matches('.'));
        let is_search = |line: &&str| matches!(line.split_whitespace().next(), Some("search" | "domain"));
        let (searches, others): (Vec<_>, Vec<_>) = resolv_conf.lines().partition(is_search);
        let domains = searches.last().copied().unwrap_or_default().split_whitespace().skip(1);
        let resolver = RESOLVER.to_string();
        let has_resolver =
            others.iter().any(|line| line.split_whitespace().take(2).eq(["nameserver", resolver.as_str()]));
        if stack.is_default() || !(has_resolver || domains.clone().any(is_domain)) {
            return None;
        }
        let own = search_domain(stack, &self.domain);
        let search: Vec<_> = [own.as_str()].into_iter().chain(domains.filter(|domain| !is_domain(domain))).collect();
        // The resolver takes this container for the node. The option keeps glibc from trying the bare name last.
        Some(format!("{}\nsearch {}\noptions no-tld-query\n", others.join("\n"), search.join(" ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_in_the_nodes_network_searches_its_own_stack_instead_of_default() {
        let (files, prod) = (EtcFiles::new(PathBuf::new(), "warren"), "prod".parse().expect("a stack"));
        for (of_node, expected) in [
            ("nameserver 192.0.2.1\nsearch lan\n# nameserver 169.254.1.1", None),
            ("nameserver 169.254.1.1", Some("nameserver 169.254.1.1\nsearch prod.warren")),
            ("domain old\nsearch lan Warren.\nnameserver ::1", Some("nameserver ::1\nsearch prod.warren lan")),
        ] {
            let expected = expected.map(|lines| format!("{lines}\noptions no-tld-query\n"));
            assert_eq!(files.searching_in(&prod, of_node), expected);
            assert_eq!(files.searching_in(&Stack::DEFAULT, of_node), None);
        }
    }
}
