//! Reads the logs of other engines' containers, for `warren-agent why`.
//!
//! The command reads them with its caller's permissions. The agent does not: its endpoint may be open to all.

use std::{
    fs::{self, File},
    io::{Read as _, Seek as _, SeekFrom},
    path::{Path, PathBuf},
    time::SystemTime,
};

use clap::Args;
use serde::Deserialize;
use tokio::time::timeout;
use warren_findings::logs::LogSample;
use warren_masking::{Mask, secrets_in_env};
use warren_proto::v1;

use super::socket_path;
use crate::{attribution::docker, logs, observe::Sockets};

/// Where the kubelet has logs written, as `NAMESPACE_POD_UID/CONTAINER/RESTARTS.log`.
const POD_LOGS: &str = "/var/log/pods";
/// Bytes that are read at the end of such a file.
const TAIL_SIZE: u64 = 1 << 20;

#[derive(Args, Debug)]
pub(super) struct EngineLogs {
    /// Docker socket, for the log lines of a cause.
    #[arg(long, env = "WARREN_DOCKER_SOCKET", default_value = Sockets::DOCKER, value_parser = socket_path)]
    docker_socket: PathBuf,
    /// Podman socket, for the same.
    #[arg(long, env = "WARREN_PODMAN_SOCKET", default_value = Sockets::PODMAN, value_parser = socket_path)]
    podman_socket: PathBuf,
}

/// A container as Docker and Podman describe it.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Inspected {
    created: pbjson_types::Timestamp,
    #[serde(default)]
    config: InspectedConfig,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct InspectedConfig {
    /// Each as `NAME=VALUE`.
    env: Option<Vec<String>>,
}

impl EngineLogs {
    /// Returns the frequent lines of a workload's containers or pods, as far as they can be read.
    pub(super) async fn frequent(
        &self,
        workload: &str,
        mut names: Vec<String>,
        cause: &v1::RootCause,
    ) -> Vec<v1::FrequentLogLine> {
        names.sort_by_key(|name| *name != cause.replica);
        let mut sample = LogSample::new(cause.since, SystemTime::now());
        let read = async {
            for name in names.iter().take(LogSample::CONTAINERS) {
                let _ = read_pod(Path::new(POD_LOGS), workload, name, &mut sample).is_some()
                    || read_container(&self.docker_socket, name, &mut sample).await.is_some()
                    || read_container(&self.podman_socket, name, &mut sample).await.is_some();
            }
        };
        // What has arrived will do.
        let _ = timeout(LogSample::TIMEOUT, read).await;
        sample.frequent(workload)
    }
}

/// Reads the last two runs of a pod's container: the one before may have crashed.
fn read_pod(root: &Path, workload: &str, pod: &str, sample: &mut LogSample) -> Option<()> {
    let [namespace, _, container] = Vec::from_iter(workload.split('/')).try_into().ok()?;
    let list = |directory: &Path| Vec::from_iter(fs::read_dir(directory).into_iter().flatten().flatten());
    let prefix = format!("{namespace}_{pod}_");
    let pods = list(root).into_iter().filter(|entry| entry.file_name().to_string_lossy().starts_with(&prefix));
    let mut runs = Vec::from_iter(pods.flat_map(|pod| list(&pod.path().join(container))).map(|run| run.path()));
    runs.retain(|path| path.extension().is_some_and(|extension| extension == "log"));
    runs.sort_by_cached_key(|path| path.metadata().and_then(|file| file.modified()).ok());

    for path in runs.rchunks(2).next()? {
        let mut file = File::open(path).ok()?;
        file.seek(SeekFrom::Start(file.metadata().ok()?.len().saturating_sub(TAIL_SIZE))).ok()?;
        let mut tail = Vec::new();
        file.take(TAIL_SIZE).read_to_end(&mut tail).ok()?;
        let lines = tail.split(|byte| *byte == b'\n').filter_map(logs::parse_entry);
        sample.add(&Vec::from_iter(lines.map(|(_, line)| LogSample::excerpt(line, &Mask::default()))), None);
    }
    Some(())
}

async fn read_container(socket: &Path, name: &str, sample: &mut LogSample) -> Option<()> {
    let Inspected { created, config } = docker::get(socket, &format!("/containers/{name}/json")).await.ok()?;
    let path = format!("/containers/{name}/logs?stdout=1&stderr=1&timestamps=1&tail={}", LogSample::TAIL);
    let lines = docker_lines(&docker::get_bytes(socket, &path).await.ok()?);

    let mask = Mask::new(secrets_in_env(config.env.iter().flatten().filter_map(|entry| entry.split_once('='))));
    sample.add(&Vec::from_iter(lines.into_iter().map(|line| LogSample::excerpt(line, &mask))), Some(created));
    Some(())
}

/// Parses lines that begin with their times. Unless the container has a terminal, they are in frames.
fn docker_lines(mut rest: &[u8]) -> Vec<v1::LogLine> {
    let mut text = Vec::new();
    while let Some((&[0..=2, 0, 0, 0, length @ ..], after)) = rest.split_first_chunk::<8>()
        && let Some((frame, after)) = after.split_at_checked(u32::from_be_bytes(length) as usize)
    {
        text.extend(frame);
        rest = after;
    }
    text.extend(rest);

    let text = String::from_utf8_lossy(&text);
    Vec::from_iter(text.lines().filter_map(|line| {
        let (time, text) = line.split_once(' ')?;
        let time = Some(serde_json::from_value(time.into()).ok()?);
        Some(v1::LogLine { time, text: text.into(), ..Default::default() })
    }))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn dockers_lines_are_read_with_and_without_frames() {
        for bytes in [&b"\x02\0\0\0\0\0\0\x191970-01-01T00:00:07Z a b\n"[..], b"1970-01-01T01:00:07.5+01:00 a b\r\n"] {
            let [line] = docker_lines(bytes).try_into().unwrap();
            assert_eq!((line.time.unwrap().seconds, line.text.as_slice()), (7, &b"a b"[..]));
        }
    }

    #[test]
    fn only_the_runs_of_a_pods_own_container_are_read() {
        let root = tempfile::tempdir().unwrap();
        for file in ["shop_db-1_u/pg/0", "shop_db-1_u/pg/1"] {
            let path = root.path().join(file).with_extension("log");
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "1970-01-01T00:10:00.1Z stderr F FATAL: no space\n").unwrap();
        }
        let mut sample = LogSample::new(None, SystemTime::UNIX_EPOCH + Duration::from_secs(610));
        assert!(read_pod(root.path(), "shop/db/pg", "db", &mut sample).is_none());
        assert!(read_pod(root.path(), "shop/db/proxy", "db-1", &mut sample).is_none());
        read_pod(root.path(), "shop/db/pg", "db-1", &mut sample).unwrap();
        assert_eq!(sample.frequent("db")[0].count, 2);
    }
}
