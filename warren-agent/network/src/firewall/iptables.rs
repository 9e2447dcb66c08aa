//! Keeps Warren's chains in the table `filter` of iptables, which Docker and ufw use.

mod plan;

use std::{fs, io};

use crate::tool;

pub(super) use self::plan::{HostServices, PORTS as PUBLISHED_PORTS, words};

/// One of the four tables `filter` that a kernel can have.
#[derive(Debug)]
pub(super) struct Iptables {
    is_v6: bool,
    is_legacy: bool,
    /// What was last loaded into Warren's chains, and how iptables lists it. It spells rules in its own way.
    loaded: Option<(Vec<String>, Vec<String>)>,
}

impl Iptables {
    pub(super) fn all() -> Vec<Self> {
        let of_family = |is_v6| [false, true].map(|is_legacy| Self { is_v6, is_legacy, loaded: None });
        [false, true].into_iter().flat_map(of_family).collect()
    }

    /// Returns the table's name: as `nft` lists it, or else that of its program.
    pub(super) fn table(&self) -> &'static str {
        match (self.is_legacy, self.is_v6) {
            (true, _) => self.program(),
            (false, false) => "ip filter",
            (false, true) => "ip6 filter",
        }
    }

    fn program(&self) -> &'static str {
        match (self.is_legacy, self.is_v6) {
            (false, false) => "iptables-nft",
            (false, true) => "ip6tables-nft",
            (true, false) => "iptables-legacy",
            (true, true) => "ip6tables-legacy",
        }
    }

    /// Whether this is a legacy table that exists. To list one would create it.
    pub(super) fn is_legacy_in_use(&self) -> bool {
        let names = if self.is_v6 { "/proc/net/ip6_tables_names" } else { "/proc/net/ip_tables_names" };
        self.is_legacy && fs::read_to_string(names).is_ok_and(|names| names.contains("filter"))
    }

    /// Lists the rules. Fails without the program, and for a table that was written with `nft`.
    pub(super) async fn list(&self) -> io::Result<String> {
        if self.is_legacy && !self.is_legacy_in_use() {
            return Err(io::ErrorKind::NotFound.into());
        }
        tool::run(self.program(), &["--wait", "--list-rules"], "").await
    }

    /// Adds, corrects or removes Warren's chains, as the other rules require. Failures are logged.
    pub(super) async fn reconcile(&mut self, overlay: &str, host: &HostServices) {
        let Ok(listed) = self.list().await else { return };
        let wanted = plan::additions(&listed, overlay, self.is_v6, host);
        let own = plan::own_rules(&listed);
        if self.loaded.as_ref().is_some_and(|(loaded, shown)| *loaded == wanted && *shown == own) {
            return;
        }
        if self.restore([plan::removals(&listed), wanted.clone()].concat()).await {
            // A reload in between may have removed a part already.
            let shown = self.list().await.map(|listed| plan::own_rules(&listed)).ok();
            self.loaded = shown.filter(|shown| shown.len() == wanted.len()).map(|shown| (wanted, shown));
        }
    }

    pub(super) async fn remove(&self) {
        if let Ok(listed) = self.list().await {
            self.restore(plan::removals(&listed)).await;
        }
    }

    /// Runs commands as one transaction. Returns whether that has succeeded.
    async fn restore(&self, commands: Vec<String>) -> bool {
        if commands.is_empty() {
            return true;
        }
        let input = format!("*filter\n{}\nCOMMIT\n", commands.join("\n"));
        let restored = tool::run(&format!("{}-restore", self.program()), &["--wait", "--noflush"], &input).await;
        match &restored {
            Ok(_) => tracing::info!(table = self.table(), "updated the chains WARREN-*"),
            Err(error) => tracing::warn!(table = self.table(), %error, "cannot update the chains WARREN-*"),
        }
        restored.is_ok()
    }
}
