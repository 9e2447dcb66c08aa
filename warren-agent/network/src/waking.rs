//! Finds out which sleeping services have clients, from what the rules of `ruleset::holding` log (ADR 71).

use std::{
    io,
    time::{Duration, Instant},
};

use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily,
    nflog::{ConfigCmd, ConfigMode, ConfigNla, PacketNla, ULogMessage},
};
use rtnetlink::{
    packet_core::{NLM_F_ACK, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload},
    sys::{AsyncSocket as _, AsyncSocketExt as _, TokioSocket, protocols::NETLINK_NETFILTER},
};
use warren_proto::v1;

use super::{
    Error, Network,
    attach::link_name,
    exchange, host,
    ruleset::holding::{GROUP, holding_rules, room_addresses},
};
use crate::directory::Tables;

/// Delay before the kernel's support is tried again, and interval at which the waiting room is checked.
const RETRY: Duration = Duration::from_secs(5);
/// Stands in for a container's id in the names of the waiting room's link and namespace.
const ROOM: &str = "-wake";

fn has_sleepers(tables: &Tables) -> bool {
    tables.services.values().any(v1::ServiceEntry::may_sleep)
}

/// Listens for waiting clients while there is a service that may sleep. Never ends.
pub(super) async fn watch(network: Network) {
    let mut tables = network.0.directory.tables();
    loop {
        // Neither wait can fail: the network has the sender.
        let _ = tables.wait_for(has_sleepers).await;
        tokio::select! {
            () = async { drop(tables.wait_for(|tables| !has_sleepers(tables)).await) } => {}
            () = network.serve_sleepers() => {}
        }
        network.changing().wake_problem = None;
        if let Err(error) = network.disconnect(ROOM).await {
            tracing::warn!(%error, "cannot remove the link for the clients of sleeping services");
        }
    }
}

/// Says what an admin can do about an error, if its cause is known.
fn advice(error: &Error) -> &'static str {
    match error {
        Error::Rules(_) => "; load the modules nft_log and nft_limit",
        Error::Io { source, .. } => match source.raw_os_error() {
            // The kernel answers so if another socket is bound to the group.
            Some(libc::EPERM | libc::EBUSY) => "; another program has that group: configure it to use another one",
            Some(libc::EINVAL | libc::EPROTONOSUPPORT) => "; load the module nfnetlink_log",
            _ => "",
        },
        _ => "",
    }
}

impl Network {
    /// Waits until clients wait for services, and returns the request for these. Cancel safe.
    pub async fn wanted_services(&self) -> v1::WakeRequest {
        loop {
            let request = self.take_wanted();
            if !request.service_ids.is_empty() {
                return request;
            }
            self.0.wanting.notified().await;
        }
    }

    fn take_wanted(&self) -> v1::WakeRequest {
        let mut changing = self.changing();
        let service_ids = Vec::from_iter(std::mem::take(&mut changing.wanted));
        let waited = changing.wanted_since.iter().map(|(id, since)| (id.clone(), since.elapsed().into())).collect();
        v1::WakeRequest { service_ids, waited }
    }

    /// Checks that this node can wake services.
    ///
    /// # Errors
    ///
    /// What the kernel lacks.
    pub fn check_waking(&self) -> Result<(), String> {
        self.changing().wake_problem.clone().map_or(Ok(()), Err)
    }

    /// Never ends.
    async fn serve_sleepers(&self) {
        loop {
            let Err(error) = self.listen_for_clients().await;
            self.changing().wake_problem = Some(format!("services cannot sleep: {error}{}", advice(&error)));
            tokio::time::sleep(RETRY).await;
        }
    }

    async fn ensure_room(&self) -> Result<(), Error> {
        let (link, namespace) = (link_name(ROOM), self.namespace(ROOM));
        if host::exists(&namespace) && self.0.netlink.index(&link).await?.is_some() {
            return Ok(());
        }
        let addressing = self.0.directory.addressing().ok_or(Error::NoSubnet)?;
        let addresses = Vec::from_iter(room_addresses(&addressing).map(|(_, address)| address));
        self.0.netlink.remove_link(&link).await?;
        self.disconnect(ROOM).await?;
        let connected = self.connect(&link, &namespace, &addresses).await;
        if connected.is_err() {
            self.disconnect(ROOM).await?;
        }
        connected
    }

    async fn listen_for_clients(&self) -> Result<std::convert::Infallible, Error> {
        let failed = |source| Error::Io { action: format!("listening to nflog group {GROUP}"), source };
        let socket = bind().map_err(failed)?;
        // The leader must hear of a kernel that cannot hold clients before a service falls asleep.
        host::check_rules(&holding_rules("trial")).await?;
        let mut check = tokio::time::interval(RETRY);
        let mut tables = self.0.directory.tables();
        loop {
            let received = tokio::select! {
                biased;
                _ = check.tick() => {
                    self.ensure_room().await?;
                    self.changing().wake_problem = None;
                    continue;
                }
                Ok(()) = tables.changed() => {
                    let awaited = tables.borrow().awaited();
                    self.changing().wanted_since.retain(|id, _| awaited.contains(id));
                    continue;
                }
                received = socket.recv_from_full() => received,
            };
            match received {
                Ok((bytes, _)) => {
                    let Some(id) = logged_prefix(&bytes).filter(|id| tables.borrow().services.contains_key(id)) else {
                        continue;
                    };
                    let mut changing = self.changing();
                    changing.wanted_since.entry(id.clone()).or_insert_with(Instant::now);
                    changing.wanted.insert(id);
                    self.0.wanting.notify_one();
                }
                // The clients whose packets are lost repeat them.
                Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => {}
                Err(error) => return Err(failed(error)),
            }
        }
    }
}

fn bind() -> io::Result<TokioSocket> {
    let mut socket = TokioSocket::new(NETLINK_NETFILTER)?;
    socket.socket_mut().bind_auto()?;
    // By default the kernel collects packets for a second.
    let settings = vec![ConfigCmd::Bind.into(), ConfigMode::META.into(), ConfigNla::QThresh(1)];
    let request = NetfilterMessage::new(
        NetfilterHeader::new(NetfilterProtoFamily::Unspec, 0, GROUP),
        ULogMessage::Config(settings),
    );
    // The kernel answers before the request returns, so the socket need not block.
    exchange::ask(socket.socket_ref(), NLM_F_REQUEST | NLM_F_ACK, request, |_: NetfilterMessage| {})?;
    Ok(socket)
}

fn logged_prefix(bytes: &[u8]) -> Option<String> {
    let NetlinkPayload::InnerMessage(message) = NetlinkMessage::<NetfilterMessage>::deserialize(bytes).ok()?.payload
    else {
        return None;
    };
    let NetfilterMessageInner::ULog(ULogMessage::Packet(attributes)) = message.inner else { return None };
    attributes.into_iter().find_map(|attribute| match attribute {
        PacketNla::Prefix(prefix) => prefix.into_string().ok(),
        _ => None,
    })
}
