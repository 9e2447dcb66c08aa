//! Writes the containers' `/etc/hosts`, `/etc/hostname` and `/etc/resolv.conf`.

use std::{
    fs, io,
    net::{IpAddr, Ipv4Addr},
    path::{Path, PathBuf},
};

use super::RESOLVER;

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
    pub(crate) fn write(&self, container: &str, hostname: &str, addresses: &[IpAddr]) -> io::Result<Vec<EtcMount>> {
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
            // Names without dots are looked up as services first. The resolver's default timeout would be five seconds.
            let resolv =
                format!("nameserver {RESOLVER}\nsearch {}\noptions ndots:1 timeout:2 attempts:2\n", self.domain);
            files.push(("resolv.conf", "/etc/resolv.conf", resolv));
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
        // Containers in the node's network have no files here.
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
    pub(crate) fn of_the_node() -> Vec<EtcMount> {
        let files = ["/etc/hosts", "/etc/resolv.conf"];
        files.into_iter().filter(|file| Path::new(file).exists()).map(|file| (PathBuf::from(file), file)).collect()
    }
}
