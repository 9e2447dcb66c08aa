//! Protocol between agent and ingress process: length-prefixed messages, one response per request.

use std::{
    io::{self, IoSlice, IoSliceMut},
    mem::MaybeUninit,
    net::TcpListener,
    os::fd::AsFd as _,
    path::Path,
    time::Duration,
};

use prost::Message;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
    recvmsg, sendmsg,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, Interest},
    net::UnixStream,
    time::timeout,
};
use warren_proto::v1::{IngressControl, IngressReport};
use zeroize::Zeroizing;

/// Maximum size of a message in bytes.
const MAX_MESSAGE: u32 = 256 << 20;
/// Size of the ancillary data with one socket, in bytes.
const ATTACHED: usize = rustix::cmsg_space!(ScmRights(1));
/// Timeout for an answer.
const MAX_WAIT: Duration = Duration::from_secs(5);

/// Sends a request to the ingress process that listens on this socket.
///
/// # Errors
///
/// When there is no such process, or it does not answer in time.
pub async fn call(socket: &Path, request: &IngressControl) -> io::Result<IngressReport> {
    exchange(socket, request, None).await
}

/// Gives the process a listener for one of the `missing_ports` of its report.
///
/// # Errors
///
/// As for [`call`].
pub async fn hand_over(socket: &Path, listener: TcpListener) -> io::Result<IngressReport> {
    exchange(socket, &IngressControl::default(), Some(listener)).await
}

async fn exchange(socket: &Path, request: &IngressControl, listener: Option<TcpListener>) -> io::Result<IngressReport> {
    let called = async {
        let mut stream = UnixStream::connect(socket).await?;
        write(&mut stream, request, listener).await?;
        Ok(read(&mut stream).await?.0)
    };
    timeout(MAX_WAIT, called).await?
}

/// Sends a message, with a listener attached to its first byte.
pub(crate) async fn write(
    to: &mut UnixStream,
    message: &impl Message,
    listener: Option<TcpListener>,
) -> io::Result<()> {
    // A configuration contains private keys.
    let bytes = Zeroizing::new(message.encode_to_vec());
    let length = u32::try_from(bytes.len()).map_err(io::Error::other)?.to_be_bytes();
    let send = || {
        let (mut space, attached) = ([MaybeUninit::uninit(); ATTACHED], listener.as_ref().map(TcpListener::as_fd));
        let mut ancillary = SendAncillaryBuffer::new(&mut space);
        if attached.is_some() {
            ancillary.push(SendAncillaryMessage::ScmRights(attached.as_slice()));
        }
        Ok(sendmsg(&*to, &[IoSlice::new(&length)], &mut ancillary, SendFlags::NOSIGNAL)?)
    };
    let sent = to.async_io(Interest::WRITABLE, send).await?;
    to.write_all(&length[sent..]).await?;
    to.write_all(&bytes).await
}

/// Receives a message, and the listener that is attached to it.
pub(crate) async fn read<T: Message + Default>(from: &mut UnixStream) -> io::Result<(T, Option<TcpListener>)> {
    let mut length = [0; 4];
    let receive = || {
        let mut space = [MaybeUninit::uninit(); ATTACHED];
        let mut ancillary = RecvAncillaryBuffer::new(&mut space);
        let received = recvmsg(&*from, &mut [IoSliceMut::new(&mut length)], &mut ancillary, RecvFlags::CMSG_CLOEXEC)?;
        let listener = ancillary.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut sockets) => sockets.next().map(TcpListener::from),
            _ => None,
        });
        Ok((received.bytes, listener))
    };
    let (received, listener) = from.async_io(Interest::READABLE, receive).await?;
    from.read_exact(&mut length[received..]).await?;
    let length = u32::from_be_bytes(length);
    if length > MAX_MESSAGE {
        return Err(io::Error::other("the message is too long"));
    }
    let mut bytes = Zeroizing::new(vec![0; length as usize]);
    from.read_exact(&mut bytes).await?;
    Ok((T::decode(bytes.as_slice()).map_err(io::Error::other)?, listener))
}
