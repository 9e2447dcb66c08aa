//! Writes the containers' `/etc/hosts`, `/etc/hostname` and `/etc/resolv.conf`.

use std::{
    fs,
    io::{self, Read as _},
    net::{IpAddr, Ipv4Addr},
    path::PathBuf,
};

use ipnet::Ipv4Net;
use warren_dns::search_domain;
use warren_proto::v1;
use warren_spec::{ExtraHost, Stack};

use super::{RESOLVER, pool::node_address};

const HOSTS: &str = "/etc/hosts";
const RESOLV_CONF: &str = "/etc/resolv.conf";
/// Bytes that are read of a container's hosts, which it can write to.
const MAX_HOSTS: u64 = 1 << 20;

/// Containers' `/etc/hosts`, `/etc/hostname` and `/etc/resolv.conf`, in one directory per container.
#[derive(Clone, Debug)]
pub struct EtcFiles {
    directory: PathBuf,
    domain: String,
}

/// A file on the node and its path in the container.
pub type EtcMount = (PathBuf, &'static str);

impl EtcFiles {
    pub(super) fn new(directory: PathBuf, domain: &str) -> Self {
        Self { directory, domain: domain.to_owned() }
    }

    /// Writes the files of a container. With `addresses` empty, the container has no network and gets no `resolv.conf`.
    pub fn write(
        &self,
        container: &str,
        stack: &Stack,
        hostname: &str,
        addresses: &[IpAddr],
        spec: &v1::ContainerSpec,
    ) -> io::Result<Vec<EtcMount>> {
        let mut hosts = String::from("127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n");
        let short = hostname.split_once('.').map_or(String::new(), |(short, _)| format!(" {short}"));
        // Programs expect to resolve their own hostname, even without a network.
        let own = if addresses.is_empty() { &[IpAddr::V4(Ipv4Addr::LOCALHOST)] } else { addresses };
        for address in own {
            hosts += &format!("{address}\t{hostname}{short}\n");
        }
        hosts += &extra_hosts(spec, addresses)?;
        let mut files = vec![(HOSTS, hosts), ("/etc/hostname", format!("{hostname}\n"))];
        if !addresses.is_empty() {
            let search = search_domain(stack, &self.domain);
            // Names without dots are looked up as services first. The resolver's default timeout would be five seconds.
            let resolv = format!("nameserver {RESOLVER}\nsearch {search}\noptions ndots:1 timeout:2 attempts:2\n");
            files.push((RESOLV_CONF, searching_also(&spec.dns_search, &resolv).unwrap_or(resolv)));
        }
        files.into_iter().map(|(target, text)| self.store(container, target, &text)).collect()
    }

    /// Returns the files of a container that joins the network of `owner`. It shares the owner's `resolv.conf`, which VPN
    /// clients rewrite, and gets a copy of its hosts.
    pub fn of_guest(&self, container: &str, hostname: &str, owner: &str) -> io::Result<Vec<EtcMount>> {
        let mut hosts = Vec::new();
        fs::File::open(self.path(owner, HOSTS))?.take(MAX_HOSTS).read_to_end(&mut hosts)?;
        let hosts = format!("{}\n127.0.0.1\t{hostname}\n", String::from_utf8_lossy(&hosts).trim_end());
        let hostname = self.store(container, "/etc/hostname", &format!("{hostname}\n"))?;
        Ok(vec![self.store(container, HOSTS, &hosts)?, hostname, (self.path(owner, RESOLV_CONF), RESOLV_CONF)])
    }

    /// Returns the empty file by which many programs tell that they run in a container.
    pub fn docker_marker(&self, container: &str) -> io::Result<EtcMount> {
        self.store(container, "/.dockerenv", "")
    }

    fn path(&self, container: &str, target: &str) -> PathBuf {
        self.directory.join(container).join(target.rsplit('/').next().unwrap_or(target))
    }

    fn store(&self, container: &str, target: &'static str, text: &str) -> io::Result<EtcMount> {
        fs::create_dir_all(self.directory.join(container))?;
        let path = self.path(container, target);
        fs::write(&path, text)?;
        Ok((path, target))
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

    /// Returns the files of a container in the node's network: the node's own, or copies if they need changes.
    pub fn of_the_node(&self, container: &str, stack: &Stack, spec: &v1::ContainerSpec) -> io::Result<Vec<EtcMount>> {
        let read = |path| String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned();
        let hosts =
            Some(extra_hosts(spec, &[])?).filter(|it| !it.is_empty()).map(|it| format!("{}\n{it}", read(HOSTS)));
        let of_node = read(RESOLV_CONF);
        let of_stack = self.searching_in(stack, &of_node);
        let resolv_conf = searching_also(&spec.dns_search, of_stack.as_ref().unwrap_or(&of_node)).or(of_stack);
        let mount = |target: &'static str, changed: Option<String>| match changed {
            Some(text) => self.store(container, target, &text),
            None => Ok((PathBuf::from(target), target)),
        };
        let files = [mount(HOSTS, hosts)?, mount(RESOLV_CONF, resolv_conf)?];
        Ok(files.into_iter().filter(|(file, _)| file.exists()).collect())
    }

    /// Rewrites a node's `resolv.conf` that leads short names to the stack `default`, so that it leads them to `stack`.
    /// Returns `None` if it needs no change.
    fn searching_in(&self, stack: &Stack, resolv_conf: &str) -> Option<String> {
        let is_domain = |word: &str| word.trim_end_matches('.').eq_ignore_ascii_case(self.domain.trim_end_matches('.'));
        let (domains, others) = split_search(resolv_conf);
        let resolver = RESOLVER.to_string();
        let has_resolver =
            others.iter().any(|line| line.split_whitespace().take(2).eq(["nameserver", resolver.as_str()]));
        if stack.is_default() || !(has_resolver || domains.iter().copied().any(is_domain)) {
            return None;
        }
        let own = search_domain(stack, &self.domain);
        let search: Vec<_> =
            [own.as_str()].into_iter().chain(domains.into_iter().filter(|domain| !is_domain(domain))).collect();
        // The resolver takes this container for the node. The option keeps glibc from trying the bare name last.
        Some(format!("{}\nsearch {}\noptions no-tld-query\n", others.join("\n"), search.join(" ")))
    }
}

/// Returns the search domains of a `resolv.conf`, and its other lines.
fn split_search(resolv_conf: &str) -> (Vec<&str>, Vec<&str>) {
    let is_search = |line: &&str| matches!(line.split_whitespace().next(), Some("search" | "domain"));
    let (searches, others): (Vec<_>, Vec<_>) = resolv_conf.lines().partition(is_search);
    let domains = searches.last().copied().unwrap_or_default().split_whitespace().skip(1);
    (domains.collect(), others)
}

/// Appends to the search domains of a `resolv.conf`. Returns `None` if it needs no change.
fn searching_also(further: &[String], resolv_conf: &str) -> Option<String> {
    let (domains, others) = split_search(resolv_conf);
    let search: Vec<_> = domains.into_iter().chain(further.iter().map(String::as_str)).collect();
    (!further.is_empty()).then(|| format!("{}\nsearch {}\n", others.join("\n"), search.join(" ")))
}

/// Returns the lines that a service adds to the `/etc/hosts` of a container with these addresses.
fn extra_hosts(spec: &v1::ContainerSpec, addresses: &[IpAddr]) -> io::Result<String> {
    // Unlike the default gateway, the node's address in its subnet has the published ports too.
    let subnet = addresses.iter().find_map(|address| match address {
        IpAddr::V4(address) => Ipv4Net::new(*address, 24).ok(),
        IpAddr::V6(_) => None,
    });
    let node = IpAddr::V4(subnet.map_or(Ipv4Addr::LOCALHOST, node_address));
    let lines = spec.extra_hosts.iter().map(|entry| {
        let ExtraHost { name, address } = entry.parse().map_err(io::Error::other)?;
        Ok(format!("{}\t{name}\n", address.unwrap_or(node)))
    });
    lines.collect()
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
