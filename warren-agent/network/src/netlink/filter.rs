//! The agent's traffic control filters on a link: BPF programs that see its packets.

use std::os::fd::{AsRawFd as _, BorrowedFd};

use futures::StreamExt as _;
use rtnetlink::{
    packet_core::{NLM_F_ACK, NLM_F_CREATE, NLM_F_EXCL, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload},
    packet_route::{
        RouteNetlinkMessage,
        tc::{TcAttribute, TcBpfFlags, TcFilterBpfOption, TcHandle, TcMessage, TcOption},
    },
};

use super::{EEXIST, ENODEV, ENOENT, Error, Netlink, errno, failed, tolerate};

/// The place of a filter on a link. It identifies the filter among those of other programs, for agents of all versions.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Filter {
    /// Ingress or egress.
    side: u16,
    priority: u16,
    /// The EtherType of the packets that it sees.
    protocol: libc::c_int,
}

impl Filter {
    pub(crate) const ANSWERS: Self =
        Self { side: TcHandle::MIN_INGRESS, priority: b'W' as u16, protocol: libc::ETH_P_IP };
    /// After the filters of other programs, so that those see every packet.
    pub(crate) const SHORTCUT_TAKE: Self = Self { priority: 65_000, protocol: libc::ETH_P_ALL, ..Self::ANSWERS };
    pub(crate) const SHORTCUT_LEARN: Self = Self { side: TcHandle::MIN_EGRESS, ..Self::SHORTCUT_TAKE };

    fn message(self, link: u32) -> TcMessage {
        let mut filter = TcMessage::with_index(link.cast_signed());
        filter.header.parent = TcHandle { minor: self.side, ..TcHandle::CLSACT };
        filter.header.handle = TcHandle::from(1_u32);
        filter.header.info = TcHandle { major: self.priority, minor: (self.protocol as u16).to_be() }.into();
        filter.attributes.push(TcAttribute::Kind("bpf".to_owned()));
        filter
    }
}

impl Netlink {
    /// Adds a filter, or replaces its program atomically.
    pub(crate) async fn set_filter(&self, link: u32, filter: Filter, program: BorrowedFd<'_>) -> Result<(), Error> {
        let mut qdisc = TcMessage::with_index(link.cast_signed());
        qdisc.header.parent = TcHandle::CLSACT;
        qdisc.header.handle = TcHandle { minor: 0, ..TcHandle::CLSACT };
        qdisc.attributes.push(TcAttribute::Kind("clsact".to_owned()));
        let added = self.request(RouteNetlinkMessage::NewQueueDiscipline(qdisc), NLM_F_CREATE | NLM_F_EXCL).await;
        tolerate(added, EEXIST, "adding a clsact qdisc")?;

        let options = [
            TcFilterBpfOption::ProgFd(program.as_raw_fd().cast_unsigned()),
            TcFilterBpfOption::ProgName("warren".to_owned()),
            TcFilterBpfOption::Flags(TcBpfFlags::DirectAction),
        ];
        let mut filter = filter.message(link);
        filter.attributes.push(TcAttribute::Options(options.map(TcOption::Bpf).into()));
        self.request(RouteNetlinkMessage::NewTrafficFilter(filter), NLM_F_CREATE)
            .await
            .map_err(failed("adding a filter"))
    }

    /// Removes a filter. Succeeds if there is none, or no qdisc, or no traffic control in this kernel.
    pub(crate) async fn remove_filter(&self, link: u32, filter: Filter) -> Result<(), Error> {
        match self.request(RouteNetlinkMessage::DelTrafficFilter(filter.message(link)), 0).await {
            Err(error) if matches!(errno(&error), Some(ENOENT | ENODEV | libc::EINVAL | libc::EOPNOTSUPP)) => Ok(()),
            other => other.map_err(failed("removing a filter")),
        }
    }

    /// Sends a request that rtnetlink has no builder for.
    async fn request(&self, message: RouteNetlinkMessage, flags: u16) -> Result<(), rtnetlink::Error> {
        let mut request = NetlinkMessage::from(message);
        request.header.flags = NLM_F_REQUEST | NLM_F_ACK | flags;
        let mut handle = self.handle.clone();
        let mut responses = handle.request(request)?;
        while let Some(response) = responses.next().await {
            if let NetlinkPayload::Error(error) = response.payload
                && error.code.is_some()
            {
                return Err(rtnetlink::Error::NetlinkError(error));
            }
        }
        Ok(())
    }
}
