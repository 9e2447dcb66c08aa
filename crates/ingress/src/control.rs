//! Protocol between agent and ingress process: length-prefixed messages, one response per request.

use std::{io, path::Path, time::Duration};

use prost::Message;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::UnixStream,
    time::timeout,
};
use warren_proto::v1::{IngressControl, IngressReport};
use zeroize::Zeroizing;

/// Maximum size of a message in bytes.
const MAX_MESSAGE: u32 = 256 << 20;
/// Timeout for an answer.
const MAX_WAIT: Duration = Duration::from_secs(5);

/// Sends a request to the ingress process that listens on this socket.
///
/// # Errors
///
/// When there is no such process, or it does not answer in time.
pub async fn call(socket: &Path, request: &IngressControl) -> io::Result<IngressReport> {
    let called = async {
        let mut stream = UnixStream::connect(socket).await?;
        write(&mut stream, request).await?;
        read(&mut stream).await
    };
    timeout(MAX_WAIT, called).await?
}

pub(crate) async fn write(to: &mut (impl AsyncWrite + Unpin), message: &impl Message) -> io::Result<()> {
    // A configuration contains private keys.
    let bytes = Zeroizing::new(message.encode_to_vec());
    to.write_u32(u32::try_from(bytes.len()).map_err(io::Error::other)?).await?;
    to.write_all(&bytes).await
}

pub(crate) async fn read<T: Message + Default>(from: &mut (impl AsyncRead + Unpin)) -> io::Result<T> {
    let length = from.read_u32().await?;
    if length > MAX_MESSAGE {
        return Err(io::Error::other("the message is too long"));
    }
    let mut bytes = Zeroizing::new(vec![0; length as usize]);
    from.read_exact(&mut bytes).await?;
    T::decode(bytes.as_slice()).map_err(io::Error::other)
}
