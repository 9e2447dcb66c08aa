//! Keeps a node from becoming a router between the machine's own networks.
//!
//! Containers need IP forwarding on every link, and the kernel has no setting for "only to containers". So the links on which
//! the agent has switched it on are recorded, and what arrives on them is not forwarded to the machine's other links. Links
//! that were forwarding already, or appear later, are left to whoever has set them up, like Docker or a VPN.

use std::{collections::BTreeSet, fs, io, path::PathBuf};

use super::{CONTAINER_LINKS, Error, Options, host, table::Rules};

/// The chain that new connections pass on their way through the node.
pub(super) const TRANSIT: &str = "transit";

/// The links that would not forward without the agent.
#[derive(Debug)]
pub(super) struct UnroutedLinks {
    /// Like the settings, it does not survive a reboot.
    file: PathBuf,
    links: BTreeSet<host::Forwarding>,
}

impl UnroutedLinks {
    pub(super) fn load(options: &Options) -> Result<Self, Error> {
        let file = options.beside_run_dir("-unrouted");
        let links = match fs::read(&file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(BTreeSet::new()),
            read => read.and_then(|json| Ok(serde_json::from_slice(&json)?)),
        };
        let links = links.map_err(|source| Error::Io { action: format!("reading {}", file.display()), source })?;
        Ok(Self { file, links })
    }

    /// Enables forwarding on all links, after recording those that have not had it.
    pub(super) fn enable_forwarding(&mut self, v6: bool) -> Result<(), Error> {
        let mut links = self.links.clone();
        links.extend(
            host::links_that_do_not_forward(v6).into_iter().filter(|setting| is_link_of_machine(&setting.link)),
        );
        if links != self.links {
            let json = serde_json::to_vec(&links).map_err(io::Error::from);
            let written = json.and_then(|json| warren_durable::replace(&self.file, &json));
            written.map_err(|source| Error::Io { action: format!("writing {}", self.file.display()), source })?;
            self.links = links;
        }
        host::forward(v6)
    }

    /// Fills the chain [`TRANSIT`].
    pub(super) fn add_rules(&self, rules: &mut Rules, overlay: Option<&str>) {
        // Somebody has asked for a translated connection, as with Docker's published ports.
        let mut chain = vec!["ct status dnat return".to_owned(), format!("oifname \"{CONTAINER_LINKS}*\" return")];
        chain.extend(
            overlay.iter().flat_map(|link| ["iifname", "oifname"].map(|end| format!("{end} \"{link}\" return"))),
        );
        for host::Forwarding { family, link } in &self.links {
            // With br_netfilter, the frames within a bridge come by here too.
            chain.push(format!("meta nfproto {family} iifname \"{link}\" oifname != \"{link}\" drop"));
        }
        rules.chains.insert(TRANSIT.to_owned(), chain);
    }

    /// Switches forwarding off again for each family in which no link has come to rely on it, and deletes the record. The
    /// agent's own links must be gone.
    pub(super) fn restore(self) -> Result<(), Error> {
        for family in host::FAMILIES {
            let mut present =
                host::forwarding_settings(family).filter(|setting| is_link_of_machine(&setting.link)).peekable();
            if present.peek().is_some() && present.all(|setting| self.links.contains(&setting)) {
                host::stop_forwarding(family)?;
            }
        }
        // It may not exist.
        let _ = fs::remove_file(&self.file);
        Ok(())
    }
}

/// Whether a name in `/proc/sys/net/*/conf` is a link that is not a container's, and can stand in a rule.
fn is_link_of_machine(link: &str) -> bool {
    !matches!(link, "all" | "default" | "lo") && !host::is_containers(link) && !link.contains(['"', '*', '\\'])
}
