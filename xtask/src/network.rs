//! Saves this machine's network configuration before an agent runs, and restores it afterwards.

use std::{collections::BTreeSet, fs, os::unix::process::CommandExt as _, path::Path, process::Command};

use crate::run::find;

/// Settings that an agent changes and does not restore.
const SETTINGS: [&str; 2] = ["/proc/sys/net/ipv4/ip_forward", "/proc/sys/net/ipv6/conf/all/forwarding"];
/// Name prefixes of the links that an agent creates.
const LINKS: [&str; 2] = ["wrn", "warren-vxlan"];

/// The saved configuration.
#[derive(Debug)]
pub(crate) struct Before {
    settings: Vec<(&'static str, String)>,
    /// Addresses of the loopback interface.
    addresses: BTreeSet<String>,
}

fn output(program: &str, arguments: &[&str]) -> String {
    let Some(program) = find(program) else { return String::new() };
    // Runs in its own process group, so that another Ctrl-C does not end it.
    let output = Command::new(program).args(arguments).process_group(0).output();
    output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default()
}

/// Returns the word at index `at` of each line.
fn words(text: &str, at: usize) -> impl Iterator<Item = String> {
    text.lines().filter_map(move |line| line.split_whitespace().nth(at).map(str::to_owned))
}

fn addresses() -> BTreeSet<String> {
    words(&output("ip", &["-o", "address", "show", "dev", "lo"]), 3).collect()
}

impl Before {
    pub(crate) fn record() -> Self {
        let settings = SETTINGS.into_iter().filter_map(|path| Some((path, fs::read_to_string(path).ok()?)));
        Self { settings: settings.collect(), addresses: addresses() }
    }

    /// Restores the saved configuration. `namespaces` is the directory with the network namespaces of the agent's
    /// containers.
    pub(crate) fn restore(&self, namespaces: &Path) {
        for kept in fs::read_dir(namespaces).into_iter().flatten().flatten() {
            // Fails if it is not mounted; the file is then removed with its directory.
            let _ = rustix::mount::unmount(kept.path(), rustix::mount::UnmountFlags::DETACH);
        }
        for table in ["warren", "warren-resets"] {
            // Fails if the table does not exist.
            let _ = output("nft", &["delete", "table", "inet", table]);
        }
        for link in words(&output("ip", &["-o", "link"]), 1) {
            let name = link.trim_end_matches(':').split('@').next().unwrap_or_default().to_owned();
            if LINKS.iter().any(|own| name.starts_with(own)) {
                let _ = output("ip", &["link", "delete", &name]);
            }
        }
        for address in addresses().difference(&self.addresses) {
            let _ = output("ip", &["address", "delete", address, "dev", "lo"]);
        }
        for family in ["-4", "-6"] {
            // Routes of virtual addresses are the only ones that an agent adds to the loopback interface.
            for route in output("ip", &[family, "route", "show", "dev", "lo", "proto", "static"]).lines() {
                let mut arguments = vec![family, "route", "delete"];
                arguments.extend(route.split_whitespace().take(1));
                arguments.extend(["dev", "lo"]);
                let _ = output("ip", &arguments);
            }
        }
        for (path, value) in &self.settings {
            let _ = fs::write(path, value);
        }
    }
}
