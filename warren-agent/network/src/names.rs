//! Makes names resolve in a new container, if its spec says so also in the ways that are peculiar to Docker.

use std::{
    fs::{self, File},
    net::Ipv4Addr,
    path::Path,
};

use warren_proto::v1;
use warren_spec::Stack;

use super::{Error, Network, RESOLVER, attach::Attachment, host, namespace, table::TABLE};
use crate::directory::Tables;

/// Address of Docker's resolver in each container, which many an nginx.conf names.
const DOCKER_RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);

impl Network {
    /// Waits until a new container of the service with this qualified name can resolve the directory's names. Returns
    /// the entries to add to its `extra_hosts`.
    pub async fn prepare_names(
        &self,
        service: &str,
        attachment: &Attachment,
        spec: &v1::ContainerSpec,
    ) -> Result<Vec<String>, Error> {
        self.0.directory.names_applied().await;
        let Some(address) = attachment.addresses.first().filter(|_| spec.docker_dns) else { return Ok(Vec::new()) };
        redirect_docker_resolver(&attachment.namespace).await?;
        let mut names = own_names(&self.0.directory.tables().borrow(), service);
        for (given, _) in spec.extra_hosts.iter().filter_map(|entry| entry.split_once('=')) {
            names.retain(|name| !name.eq_ignore_ascii_case(given));
        }
        Ok(names.iter().map(|name| format!("{name}={address}")).collect())
    }
}

/// Returns the name of a service, and those of its aliases that lead to no other service.
fn own_names(tables: &Tables, service: &str) -> Vec<String> {
    let (stack, name) = Stack::split(service);
    let in_stack = tables.services.values().filter(|entry| Stack::split(&entry.name).0 == stack);
    let (own, others): (Vec<_>, Vec<_>) = in_stack.partition(|entry| entry.name == service);
    let is_taken =
        |alias: &String| others.iter().any(|it| it.aliases.contains(alias) || Stack::split(&it.name).1 == alias);
    let aliases = own.iter().flat_map(|entry| &entry.aliases).filter(|alias| !is_taken(alias)).cloned();
    std::iter::once(name.to_owned()).chain(aliases).collect()
}

/// Translates queries to Docker's resolver within a container's namespace. The node sees ordinary queries, so the kernel
/// answers them too, and nothing depends on the agent's process.
async fn redirect_docker_resolver(path: &Path) -> Result<(), Error> {
    let rules = format!(
        "table inet {TABLE} {{
  chain output {{
    type nat hook output priority -100; policy accept;
    ip daddr {DOCKER_RESOLVER} meta l4proto {{ tcp, udp }} th dport 53 dnat ip to {RESOLVER}
  }}
  chain postrouting {{
    type nat hook postrouting priority srcnat; policy accept;
    ip saddr 127.0.0.0/8 ip daddr {RESOLVER} masquerade
  }}
}}
"
    );
    let start = || {
        // A query is routed while it still has a loopback source. This exposes nothing: the container's only neighbour
        // is the node, which forwards no packet to a loopback address.
        fs::write("/proc/sys/net/ipv4/conf/all/route_localnet", "1")?;
        Ok(host::spawn_nft())
    };
    let nft = File::open(path).and_then(|file| namespace::inside(file, start));
    let nft = nft.map_err(|source| Error::Io { action: format!("redirecting {DOCKER_RESOLVER}"), source })?;
    host::feed_nft(nft, &rules).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_takes_no_name_that_leads_to_another_service() {
        let services = [("prod/web", "my_web app db"), ("prod/db", "app"), ("staging/web", "my_web")];
        let services = services.map(|(name, aliases)| {
            let aliases = aliases.split(' ').map(str::to_owned).collect();
            (name.to_owned(), v1::ServiceEntry { name: name.to_owned(), aliases, ..Default::default() })
        });
        assert_eq!(
            own_names(&Tables { services: services.into(), ..Tables::default() }, "prod/web"),
            ["web", "my_web"]
        );
    }
}
