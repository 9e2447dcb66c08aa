//! Notices that settings have changed under containers, which outlive the agent with what they were given.

use std::{collections::BTreeMap, fs, io, os::unix::fs::MetadataExt as _, path::Path};

use super::{Error, Options};
use crate::{disk::device_of, tasks::Cache, volumes::resolved};

/// In the data directory, so that a copy of that has the original's.
const RECORD: &str = "layout.json";

/// The values of options, by name.
type LayoutRecord = BTreeMap<String, String>;

/// What a change means for a running container.
enum LayoutEffect {
    /// It would lose writes, get a second writer, or be cut off.
    Harm,
    Lack(&'static str),
}

/// Compares the settings with those of the last start, and records them.
pub(super) fn check(options: &Options, cache: &Cache) -> Result<(), Error> {
    let file = options.data_dir.join(RECORD);
    let recorded: LayoutRecord = serde_json::from_slice(&fs::read(&file).unwrap_or_default()).unwrap_or_default();
    let mut current = LayoutRecord::new();
    for (option, value, effect) in settings(options) {
        if let Some(former) = recorded.get(option).filter(|former| **former != value)
            && let Some(service) = running_service(cache)
        {
            match effect {
                LayoutEffect::Harm => {
                    return Err(options.data_dir_error(io::Error::other(format!(
                        "a container of {service} still runs with {option} {former}, not {value}: go back to that, \
                         and run `warren-agent reset` before the change; a copy of the data from before that is outdated"
                    ))));
                }
                LayoutEffect::Lack(effect) => {
                    tracing::warn!(option, former, effect, "a setting has changed while containers run")
                }
            }
        }
        current.insert(option.to_owned(), value);
    }

    if current != recorded && warren_durable::replace(&file, &serde_json::to_vec(&current).unwrap_or_default()).is_err()
    {
        // The disk may be full, and an outdated record would refuse the next start.
        let _ = fs::remove_file(file);
    }
    Ok(())
}

fn settings(options: &Options) -> Vec<(&'static str, String, LayoutEffect)> {
    use LayoutEffect::{Harm, Lack};
    let mut settings = vec![
        ("--data-dir", identity(&options.data_dir), Harm),
        ("--containerd-namespace", options.containerd_namespace.clone(), Harm),
        ("--containerd-socket", real(&options.containerd_socket), Harm),
        ("--run-dir", real(&options.network.run_dir), Harm),
        ("--secrets-dir", real(&options.secrets_dir), Lack("their secrets are not updated until they restart")),
        (
            "--cgroup-parent",
            options.node.cgroup_parent.display().to_string(),
            Lack("they are not measured until they restart"),
        ),
        ("--dns-domain", options.network.domain.to_string(), Lack("they search the former domain until they restart")),
    ];
    let pins = options.probes.iter().map(|probes| real(&probes.pin_dir));
    settings.extend(
        pins.map(|pins| ("--bpf-pin-dir", pins, Lack("the former probes run until that directory is deleted"))),
    );
    settings
}

fn real(path: &Path) -> String {
    resolved(&std::path::absolute(path).unwrap_or_default()).display().to_string()
}

/// Tells a directory from a copy at the same path, also if only its volumes or project files are on a new disk.
fn identity(directory: &Path) -> String {
    let device = |part: &str| device_of(&directory.join(part)).unwrap_or(0);
    let inode = directory.metadata().map_or(0, |found| found.ino());
    format!("{} (inode {inode}, devices {:?})", real(directory), ["volumes/data", "files/kept"].map(device))
}

/// Asks the kernel, since another containerd would not know.
fn running_service(cache: &Cache) -> Option<String> {
    let running = cache.load().into_iter().find(|cached| {
        let cgroups = fs::read_to_string(format!("/proc/{}/cgroup", cached.status.pid));
        cgroups.is_ok_and(|cgroups| cgroups.contains(&cached.assignment.container_id))
    });
    Some(running?.assignment.service_name)
}
