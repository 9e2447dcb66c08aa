//! Netlink requests for protocols that have no client library.

use std::io;

use rtnetlink::{
    packet_core::{NetlinkDeserializable, NetlinkHeader, NetlinkMessage, NetlinkPayload, NetlinkSerializable},
    sys::{Socket, SocketAddr},
};

/// Opens a netlink socket in the network namespace of this thread.
pub(super) fn open(protocol: isize) -> io::Result<Socket> {
    let mut socket = Socket::new(protocol)?;
    socket.bind_auto()?;
    socket.connect(&SocketAddr::new(0, 0))?;
    Ok(socket)
}

/// Sends a request and calls `each` with every message of the response.
///
/// # Errors
///
/// When the kernel refuses it, or its answer cannot be read.
pub(super) fn ask<M: NetlinkDeserializable>(
    socket: &Socket,
    flags: u16,
    request: impl NetlinkSerializable,
    mut each: impl FnMut(M),
) -> io::Result<()> {
    let mut header = NetlinkHeader::default();
    header.flags = flags;
    let mut packet = NetlinkMessage::new(header, NetlinkPayload::InnerMessage(request));
    packet.finalize();
    let mut bytes = vec![0; packet.buffer_len()];
    packet.serialize(&mut bytes);
    socket.send(&bytes, 0)?;
    loop {
        let (received, _) = socket.recv_from_full()?;
        let mut rest = received.as_slice();
        while !rest.is_empty() {
            let packet = NetlinkMessage::<M>::deserialize(rest).map_err(|error| io::Error::other(error.to_string()))?;
            match packet.payload {
                // Without this check, a dump that has failed halfway would look complete.
                NetlinkPayload::Done(done) if done.code < 0 => return Err(io::Error::from_raw_os_error(-done.code)),
                NetlinkPayload::Done(_) => return Ok(()),
                NetlinkPayload::Error(error) if error.code.is_none() => return Ok(()),
                NetlinkPayload::Error(error) => return Err(error.to_io()),
                NetlinkPayload::InnerMessage(message) => each(message),
                _ => {}
            }
            let length = (packet.header.length as usize).next_multiple_of(4);
            rest = rest.get(length.max(4)..).unwrap_or_default();
        }
    }
}

#[cfg(test)]
mod tests {
    use netlink_packet_sock_diag::{
        SockDiagMessage,
        constants::AF_INET,
        inet::{ExtensionFlags, InetRequest, SocketId, StateFlags},
    };
    use rtnetlink::{
        packet_core::{NLM_F_DUMP, NLM_F_REQUEST},
        sys::protocols::NETLINK_SOCK_DIAG,
    };

    use super::*;

    #[test]
    fn a_list_that_the_kernel_cannot_make_is_an_error() {
        // Reserved for experiments: no module lists its sockets.
        const PROTOCOL: u8 = 253;
        let request = SockDiagMessage::InetRequest(InetRequest {
            family: AF_INET,
            protocol: PROTOCOL,
            extensions: ExtensionFlags::empty(),
            states: StateFlags::LISTEN,
            socket_id: SocketId::new_v4(),
        });
        let socket = open(NETLINK_SOCK_DIAG).expect("a socket");
        let listed = ask(&socket, NLM_F_REQUEST | NLM_F_DUMP, request, |_: SockDiagMessage| {});
        assert_eq!(listed.map_err(|error| error.kind()), Err(io::ErrorKind::NotFound));
    }
}
