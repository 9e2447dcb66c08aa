//! Holds the clients of sleeping services, and finds out that there are any (ADR 71).
//!
//! A rule drops a client's SYN, which its kernel repeats until the service has an endpoint, and logs the service's id to
//! this process. The node keeps nothing for a waiting client.

use std::{io, time::Duration};

use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily,
    nflog::{ConfigCmd, ConfigMode, ConfigNla, PacketNla, ULogMessage},
};
use rtnetlink::{
    packet_core::{NLM_F_ACK, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload},
    sys::{AsyncSocket as _, AsyncSocketExt as _, TokioSocket, protocols::NETLINK_NETFILTER},
};
use warren_proto::v1;

use super::{Error, Network, exchange, host, table::Rules};
use crate::directory::Tables;

/// The group of nfnetlink_log: "WR" in ASCII.
const GROUP: u16 = 0x5752;
/// Delay before the kernel's support is tried again.
const RETRY: Duration = Duration::from_secs(5);

/// Returns the verdict that makes a client wait for a service.
pub(super) fn hold(service: &v1::ServiceEntry) -> String {
    format!("goto wake-{}", service.id)
}

/// Adds the chain that [`hold`] leads to. What is not a new TCP connection leaves it untranslated, and is refused.
pub(super) fn add_chain(rules: &mut Rules, service: &v1::ServiceEntry) {
    rules.chains.insert(format!("wake-{}", service.id), holding_rules(&service.id).into());
}

fn holding_rules(id: &str) -> [String; 2] {
    const SYN: &str = "tcp flags & (syn | ack) == syn";
    [format!("{SYN} limit rate 5/second log prefix \"{id}\" group {GROUP}"), format!("{SYN} drop")]
}

fn has_sleepers(tables: &Tables) -> bool {
    tables.services.values().any(v1::ServiceEntry::may_sleep)
}

/// Listens for waiting clients, from when there is a service that may sleep. Never ends.
pub(super) async fn watch(network: Network) {
    let mut tables = network.0.directory.tables();
    loop {
        if !has_sleepers(&tables.borrow()) {
            network.changing().wake_problem = None;
        }
        // Cannot fail: the network has the sender.
        let _ = tables.wait_for(has_sleepers).await;
        let Err(error) = network.listen_for_clients().await;
        let problem =
            format!("services cannot sleep: {error}; check that the kernel has nft_log, nft_limit and nfnetlink_log");
        network.changing().wake_problem = Some(problem);
        tokio::time::sleep(RETRY).await;
    }
}

impl Network {
    /// Waits until clients wait for services, and returns the ids of these. Cancel safe.
    pub async fn wanted_services(&self) -> Vec<String> {
        loop {
            let wanted = std::mem::take(&mut self.changing().wanted);
            if !wanted.is_empty() {
                return wanted.into_iter().collect();
            }
            self.0.wanting.notified().await;
        }
    }

    /// Checks that this node can wake services.
    ///
    /// # Errors
    ///
    /// What the kernel lacks.
    pub fn check_waking(&self) -> Result<(), String> {
        self.changing().wake_problem.clone().map_or(Ok(()), Err)
    }

    async fn listen_for_clients(&self) -> Result<std::convert::Infallible, Error> {
        let failed = |source| Error::Io { action: format!("listening to nflog group {GROUP}"), source };
        let socket = bind().map_err(failed)?;
        // One rule that the kernel lacks would fail the whole table, so the leader must hear of it before there is any.
        host::check_rules(&holding_rules("trial")).await?;
        self.changing().wake_problem = None;
        loop {
            match socket.recv_from_full().await {
                Ok((bytes, _)) => {
                    let id =
                        logged_prefix(&bytes).filter(|id| self.0.directory.tables().borrow().services.contains_key(id));
                    self.changing().wanted.extend(id);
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
