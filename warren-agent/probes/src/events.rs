//! Reads events from the probes' ring buffers.

use std::{
    io,
    time::{Duration, SystemTime},
};

use aya::maps::{MapData, RingBuf};
use tokio::{
    io::{Interest, unix::AsyncFd},
    sync::mpsc,
};
use warren_agent_ebpf::abi::{
    container::{self, event, flag},
    dns,
};

/// What has happened to a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LifecycleEventKind {
    /// Its creation has finished or failed.
    Created,
    /// Its command runs.
    Started,
    /// A stop signal was sent.
    StopBegan,
    /// SIGKILL followed the stop signal.
    Escalated,
    /// Its first process exited.
    Exited,
    /// Its last process exited.
    Stopped,
    /// Its cgroup was removed.
    Removed,
    /// Its processes have begun or ceased to listen on a TCP port.
    ListenersChanged,
    /// All of its declared TCP ports are listened on.
    Ready,
}

/// A record of the lifecycle ring buffer.
#[derive(Clone, Debug)]
pub struct LifecycleEvent {
    /// What has happened.
    pub kind: LifecycleEventKind,
    /// The container's id.
    pub id: String,
    /// Id of the container's cgroup.
    pub cgroup: u64,
    /// When it happened, as `CLOCK_MONOTONIC`.
    pub at_ns: u64,
    /// Duration that ends with this event, in nanoseconds; 0 if there is none.
    pub duration_ns: u64,
    /// State of the container after the event.
    pub container: container::Container,
}

impl LifecycleEvent {
    fn read(bytes: &[u8]) -> Option<Self> {
        let record: container::LifecycleRecord = read(bytes)?;
        let kind = match record.kind {
            event::CREATED => LifecycleEventKind::Created,
            event::STARTED => LifecycleEventKind::Started,
            event::STOP_BEGAN => LifecycleEventKind::StopBegan,
            event::ESCALATED => LifecycleEventKind::Escalated,
            event::EXITED => LifecycleEventKind::Exited,
            event::STOPPED => LifecycleEventKind::Stopped,
            event::REMOVED => LifecycleEventKind::Removed,
            event::LISTENERS_CHANGED => LifecycleEventKind::ListenersChanged,
            event::READY => LifecycleEventKind::Ready,
            _ => return None,
        };
        let id = String::from_utf8_lossy(&record.container.id).trim_end_matches('\0').to_owned();
        let (at_ns, duration_ns) = (record.at_ns, record.duration_ns);
        Some(Self { kind, id, cgroup: record.cgroup, at_ns, duration_ns, container: record.container })
    }

    /// Returns beginning and end of the duration that ends with this event, by the wall clock.
    #[must_use]
    pub fn times(&self) -> [SystemTime; 2] {
        wall_times(self.at_ns, self.duration_ns)
    }

    /// Whether a flag of the container is set; see [`flag`].
    #[must_use]
    pub fn has(&self, flag: u32) -> bool {
        self.container.flags & flag != 0
    }

    /// Returns the exit code as a shell does: 128 + signal if a signal ended the process. `None` before the exit.
    #[must_use]
    pub fn exit_code(&self) -> Option<i32> {
        let status = self.container.exit_status;
        self.has(flag::EXIT_SEEN).then(|| match status & 0x7f {
            0 => (status >> 8 & 0xff) as i32,
            signal => 128 + signal as i32,
        })
    }
}

/// Returns beginning and end of a duration that has ended at a time of `CLOCK_MONOTONIC`, by the wall clock.
fn wall_times(at_ns: u64, duration_ns: u64) -> [SystemTime; 2] {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    let now = Duration::new(now.tv_sec.unsigned_abs(), u32::try_from(now.tv_nsec).unwrap_or_default());
    let ended = SystemTime::now() - now.saturating_sub(Duration::from_nanos(at_ns));
    [ended - Duration::from_nanos(duration_ns), ended]
}

/// A slow, failed or unanswered query.
#[derive(Clone, Debug)]
pub struct DnsEvent {
    /// The queried name; `None` if names are turned off, or it was not kept.
    pub name: Option<String>,
    /// The query type, as on the wire.
    pub qtype: u16,
    /// The response code; `None` if the query timed out.
    pub rcode: Option<u16>,
    /// When the answer arrived or the query timed out, as `CLOCK_MONOTONIC`.
    pub at_ns: u64,
    /// Time from query to answer, in nanoseconds.
    pub duration_ns: u64,
    /// Number of retransmissions.
    pub retransmits: u32,
    /// Id of the cgroup of the process that sent the query.
    pub cgroup: u64,
    /// Number of the group that the query is accounted to; see [`super::Groups`].
    pub group: u32,
}

impl DnsEvent {
    fn read(bytes: &[u8]) -> Option<Self> {
        let record: dns::QueryRecord = read(bytes)?;
        let len = usize::from(record.question_len).min(record.question.len());
        Some(Self {
            name: Some(decode_name(&record.question[..len])),
            qtype: record.qtype,
            rcode: Some(record.flags & 0xf),
            at_ns: record.at_ns,
            duration_ns: record.duration_ns,
            retransmits: record.retransmits,
            cgroup: record.cgroup,
            group: record.group,
        })
    }

    fn read_without_name(bytes: &[u8]) -> Option<Self> {
        Self::read(bytes).map(|event| Self { name: None, ..event })
    }

    pub(super) fn unanswered(query: &dns::Pending, name: Option<String>, timeout: Duration) -> Self {
        let dns::Pending { sent_ns, qtype, retransmits, cgroup, group, .. } = *query;
        let duration_ns = timeout.as_nanos() as u64;
        Self { name, qtype, rcode: None, at_ns: sent_ns + duration_ns, duration_ns, retransmits, cgroup, group }
    }

    /// Returns how the query ended: one of [`dns::rcode`].
    #[must_use]
    pub fn outcome(&self) -> u8 {
        self.rcode.map_or(dns::rcode::TIMEOUT, dns::rcode::of)
    }

    /// Returns when the query was sent and answered, by the wall clock.
    #[must_use]
    pub fn times(&self) -> [SystemTime; 2] {
        wall_times(self.at_ns, self.duration_ns)
    }
}

/// Decodes a domain name from its wire format. Special characters are escaped as in zone files (RFC 1035, 5.1). A name
/// that was cut ends in `…`.
#[must_use]
pub fn decode_name(wire: &[u8]) -> String {
    let mut name = String::new();
    let mut rest = wire;
    loop {
        match rest.split_first() {
            Some((0, _)) if name.is_empty() => return ".".to_owned(),
            Some((0, _)) => return name,
            Some((len, tail)) if usize::from(*len) <= tail.len() && *len < 64 => {
                let (label, tail) = tail.split_at(usize::from(*len));
                for byte in label {
                    match byte {
                        b'.' | b'\\' => name.extend(['\\', char::from(*byte)]),
                        b'!'..=b'~' => name.push(char::from(*byte)),
                        _ => name.push_str(&format!("\\{byte:03}")),
                    }
                }
                name.push('.');
                rest = tail;
            }
            _ => {
                name.push('…');
                return name;
            }
        }
    }
}

pub(super) fn read<T: Copy>(bytes: &[u8]) -> Option<T> {
    if bytes.len() < size_of::<T>() {
        return None;
    }
    // SAFETY: long enough; the types consist of integers and byte arrays, for which every bit pattern is valid.
    Some(unsafe { std::ptr::read_unaligned(bytes.as_ptr().cast()) })
}

/// Sends events from the lifecycle ring buffer to `events` until the receiver is dropped.
///
/// # Errors
///
/// When the agent cannot wait for the ring buffer.
pub async fn drain_lifecycle(ring: RingBuf<MapData>, events: mpsc::Sender<LifecycleEvent>) -> io::Result<()> {
    drain(ring, LifecycleEvent::read, events).await
}

/// Sends events from the DNS ring buffer to `events` until the receiver is dropped.
///
/// # Errors
///
/// When the agent cannot wait for the ring buffer.
pub async fn drain_dns(ring: RingBuf<MapData>, with_names: bool, events: mpsc::Sender<DnsEvent>) -> io::Result<()> {
    drain(ring, if with_names { DnsEvent::read } else { DnsEvent::read_without_name }, events).await
}

pub(super) async fn drain<T>(
    ring: RingBuf<MapData>,
    read: fn(&[u8]) -> Option<T>,
    events: mpsc::Sender<T>,
) -> io::Result<()> {
    // SAFETY: the ring owns its descriptor, which stays the same and open as long as it lives.
    let mut ring = unsafe { AsyncFd::register_with_interest(ring, Interest::READABLE) }?;
    loop {
        // Records that are there already cause no wakeup, so read first and then wait. Readiness is edge-triggered, so
        // all records must be read before it is cleared.
        while let Some(event) = next(ring.get_mut(), read) {
            if events.send(event).await.is_err() {
                return Ok(());
            }
        }
        tokio::select! {
            ready = ring.readable_mut() => ready?.clear_ready(),
            () = events.closed() => return Ok(()),
        }
    }
}

/// Returns the next valid record, and skips others.
fn next<T>(ring: &mut RingBuf<MapData>, read: fn(&[u8]) -> Option<T>) -> Option<T> {
    loop {
        if let Some(event) = read(&ring.next()?) {
            return Some(event);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::decode_name;

    #[test]
    fn dns_names_are_decoded() {
        assert_eq!(decode_name(b"\x03www\x07example\x00rest"), "www.example.");
        assert_eq!(decode_name(b"\x00"), ".");
        assert_eq!(decode_name(b"\x03a.b\x00"), "a\\.b.");
        assert_eq!(decode_name(b"\x02\x00\xff\x00"), "\\000\\255.");
        assert_eq!(decode_name(b"\x05ab"), "…");
        assert_eq!(decode_name(b""), "…");
        assert_eq!(decode_name(b"\xc0\x0c"), "…");
    }
}
