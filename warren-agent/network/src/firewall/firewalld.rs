//! Puts Warren's links into firewalld's zone `trusted`. Only the runtime configuration changes: a zone of Warren's own
//! would need a reload, which discards the runtime settings of others.

use crate::{CONTAINER_LINKS, overlay::VXLAN_LINK, tool, wireguard};

const PROGRAM: &str = "firewall-cmd";
const ZONE: &str = "--zone=trusted";

/// Adds the links that are not `named` in firewalld's rules. An admin may have put them into another zone.
pub(super) async fn reconcile(named: &[&str], overlay: &str) {
    let links = [format!("{CONTAINER_LINKS}+"), overlay.to_owned()];
    let missing = links.iter().filter(|link| !named.iter().any(|name| name.replace('*', "+") == **link));
    change(missing.map(|link| format!("--add-interface={link}")).collect()).await;
}

pub(super) async fn remove(node_id: &str) {
    // This fails if firewalld is not installed, or does not run.
    let Ok(bound) = tool::run(PROGRAM, &[ZONE, "--list-interfaces"], "").await else { return };
    let permanent = tool::run(PROGRAM, &["--permanent", ZONE, "--list-interfaces"], "").await.unwrap_or_default();
    let own = [&format!("{CONTAINER_LINKS}+"), VXLAN_LINK, &wireguard::link_name(node_id)];
    let added = bound.split_whitespace().filter(|link| own.contains(link) && !permanent.contains(link));
    change(added.map(|link| format!("--remove-interface={link}")).collect()).await;
}

async fn change(options: Vec<String>) {
    if options.is_empty() {
        return;
    }
    let arguments: Vec<_> = [ZONE].into_iter().chain(options.iter().map(String::as_str)).collect();
    match tool::run(PROGRAM, &arguments, "").await {
        Ok(_) => tracing::info!(?options, "changed firewalld's zone trusted"),
        Err(error) => tracing::warn!(%error, ?options, "cannot change firewalld's zone trusted"),
    }
}
