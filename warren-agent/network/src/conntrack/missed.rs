//! Keeps connection tracking right for the connections whose packets it misses, because they take the shortcut (ADR 70).
//!
//! The kernel stops following the sequence numbers of such a connection, and keeps what it knew last. Each remedy changes
//! only that connection's entry:
//!
//! | stale | would | remedy |
//! |---|---|---|
//! | the window | make all later packets invalid | the flag `BE_LIBERAL` |
//! | the highest acknowledgement | make a reset invalid, 2 GiB later | clearing `MAXACK_SET` for each grant |
//! | the same | keep the entry after a reset, and lead new connections to an old container | deleting it |
//! | unacknowledged data, repeated packets | end an idle connection after 5 minutes, not 5 days | setting its timeout |

use std::{io, net::IpAddr, time::Duration};

use netlink_packet_netfilter::{
    NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily,
    conntrack::{
        ConntrackAttribute, ConntrackMessage, IPTuple, ProtoInfo, ProtoInfoTCP, ProtoTuple, Protocol, Status, TCPFlags,
        Tuple,
    },
};
use rtnetlink::{
    packet_core::{NLM_F_ACK, NLM_F_REQUEST},
    sys::{Socket, protocols::NETLINK_NETFILTER},
};
use warren_agent_probes::Endpoints;

use super::{endpoints, request, tcp_timeout};
use crate::exchange;

// From the kernel's nf_conntrack_tcp.h.
const ESTABLISHED: u8 = 3;
const BE_LIBERAL: u8 = 0x08;
const DATA_UNACKNOWLEDGED: u8 = 0x10;
const MAXACK_SET: u8 = 0x20;

/// What matters of the kernel's entry for a TCP connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TrackedConnection {
    /// Of the client's packets, and of the server's.
    pub(crate) directions: [Endpoints; 2],
    /// Whether it is established, and no helper or flowtable works on its packets.
    pub(crate) may_miss_packets: bool,
    pub(crate) time_left: Duration,
}

impl TrackedConnection {
    fn new(attributes: Vec<ConntrackAttribute>) -> Option<Self> {
        let (mut original, mut reply, mut seconds) = (None, None, 0);
        let (mut is_established, mut is_special) = (false, false);
        for attribute in attributes {
            match attribute {
                ConntrackAttribute::CtaTupleOrig(tuples) => original = endpoints(&tuples, Protocol::Tcp),
                ConntrackAttribute::CtaTupleReply(tuples) => reply = endpoints(&tuples, Protocol::Tcp),
                ConntrackAttribute::CtaStatus(status) => {
                    is_special = status.intersects(Status::Helper | Status::SeqAdjust | Status::Offload);
                }
                ConntrackAttribute::CtaTimeout(left) => seconds = left,
                ConntrackAttribute::CtaProtoInfo(all) => {
                    let state = ProtoInfoTCP::State(ESTABLISHED);
                    is_established = all.iter().any(|info| matches!(info, ProtoInfo::TCP(tcp) if tcp.contains(&state)));
                }
                _ => {}
            }
        }
        Some(Self {
            directions: [original?, reply?],
            may_miss_packets: is_established && !is_special,
            time_left: Duration::from_secs(seconds.into()),
        })
    }
}

/// The kernel's table of connections.
#[derive(Debug)]
pub(crate) struct Tracking(Socket);

impl Tracking {
    pub(crate) fn open() -> io::Result<Self> {
        exchange::open(NETLINK_NETFILTER).map(Self)
    }

    /// Returns the connection that has this direction, if it is tracked.
    pub(crate) fn find(&self, direction: Endpoints) -> io::Result<Option<TrackedConnection>> {
        let mut found = None;
        let asked = self.ask(direction, ConntrackMessage::Get, Vec::new(), |answer| {
            if let NetfilterMessageInner::Conntrack(ConntrackMessage::New(attributes)) = answer.inner {
                found = TrackedConnection::new(attributes);
            }
        });
        asked.map(|()| found)
    }

    /// Has the kernel disregard what it knows of a connection's sequence numbers, and optionally sets the time that is left.
    pub(crate) fn relax(&self, connection: &TrackedConnection, time_left: Option<Duration>) -> io::Result<()> {
        let mask = BE_LIBERAL | DATA_UNACKNOWLEDGED | MAXACK_SET;
        let flags = TCPFlags::parse(&[BE_LIBERAL, mask]).map_err(|error| io::Error::other(error.to_string()))?;
        let tcp = ProtoInfo::TCP(vec![ProtoInfoTCP::OriginalFlags(flags.clone()), ProtoInfoTCP::ReplyFlags(flags)]);
        let mut changes = vec![ConntrackAttribute::CtaProtoInfo(vec![tcp])];
        changes.extend(time_left.map(|time| ConntrackAttribute::CtaTimeout(time.as_secs() as u32)));
        self.ask(connection.directions[0], ConntrackMessage::New, changes, |_| {})
    }

    pub(crate) fn delete(&self, connection: &TrackedConnection) -> io::Result<()> {
        self.ask(connection.directions[0], ConntrackMessage::Delete, Vec::new(), |_| {})
    }

    /// Sends a message about one connection, which the kernel finds by either direction. It is no error if there is none.
    fn ask(
        &self,
        [source, destination]: Endpoints,
        message: fn(Vec<ConntrackAttribute>) -> ConntrackMessage,
        mut attributes: Vec<ConntrackAttribute>,
        each: impl FnMut(NetfilterMessage),
    ) -> io::Result<()> {
        let family = match source.ip() {
            IpAddr::V4(_) => NetfilterProtoFamily::IPv4,
            IpAddr::V6(_) => NetfilterProtoFamily::IPv6,
        };
        let addresses = vec![IPTuple::SourceAddress(source.ip()), IPTuple::DestinationAddress(destination.ip())];
        let ports = vec![
            ProtoTuple::Protocol(Protocol::Tcp),
            ProtoTuple::SourcePort(source.port()),
            ProtoTuple::DestinationPort(destination.port()),
        ];
        attributes.push(ConntrackAttribute::CtaTupleOrig(vec![Tuple::Ip(addresses), Tuple::Proto(ports)]));
        match exchange::ask(&self.0, NLM_F_REQUEST | NLM_F_ACK, request(family, message(attributes)), each) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            other => other,
        }
    }
}

/// The kernel's timeouts for an established connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    ordinary: Duration,
    /// For one that seems to be in trouble: with unacknowledged data, and with repeated packets.
    short: [Duration; 2],
}

impl Timeouts {
    pub(crate) fn read() -> Self {
        let read = |name, default| Duration::from_secs(tcp_timeout(name).unwrap_or(default).into());
        Self { ordinary: read("established", 432_000), short: [read("unacknowledged", 300), read("max_retrans", 300)] }
    }

    /// Returns how often connections must be looked at, so that none runs out of a short timeout.
    pub(crate) fn check_interval(self) -> Duration {
        (self.short[0].min(self.short[1]) / 4).clamp(Duration::from_secs(1), Duration::from_secs(60))
    }

    /// Returns the time that an idle connection should have left, if the kernel has given it a short timeout instead.
    pub(crate) fn correction(self, time_left: Duration, idle: Duration) -> Option<Duration> {
        let due = self.ordinary.saturating_sub(idle);
        (time_left <= self.short[0].max(self.short[1]) && time_left < due).then_some(due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_timeout_is_corrected_and_a_long_one_runs_out() {
        let seconds = Duration::from_secs;
        let timeouts = Timeouts { ordinary: seconds(9000), short: [seconds(300); 2] };
        let correction = |left, idle| timeouts.correction(seconds(left), seconds(idle)).map(|time| time.as_secs());

        assert_eq!(correction(280, 20), Some(8980));
        assert_eq!(correction(8980, 20), None);
        assert_eq!(correction(280, 8720), None);
        // A rule of the machine has set this one.
        assert_eq!(correction(3580, 20), None);
    }
}
