//! Keeps the response of a container that closes its connection before it has read the whole request, for example with
//! status 413. hyper ends a connection at the first failed write, without reading what it has already received.

use std::{
    io::{self, ErrorKind, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};

/// A connection that discards writes from when the other side has closed it until all its data has been read. A reset
/// is reported to the reader instead, after all received data.
#[derive(Debug)]
pub(crate) struct DeferWriteError {
    stream: TcpStream,
    /// Why writes are discarded.
    error: Option<ErrorKind>,
    /// Whether the reader has reached the end. Writes then fail again, so that a WebSocket notices.
    is_read: bool,
}

impl DeferWriteError {
    pub(crate) fn new(stream: TcpStream) -> Self {
        Self { stream, error: None, is_read: false }
    }

    /// Converts the result of writing `length` bytes.
    fn defer(&mut self, written: io::Result<usize>, length: impl FnOnce() -> usize) -> io::Result<usize> {
        match written {
            Err(error)
                if !self.is_read && matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset) =>
            {
                self.error.get_or_insert(error.kind());
                Ok(length())
            }
            written => written,
        }
    }
}

impl AsyncRead for DeferWriteError {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let room = buffer.remaining();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        self.is_read = room > 0 && buffer.remaining() == room;
        // The kernel reports a reset only once, and a write got it. Without the error, a truncated response whose end is
        // that of the connection would look complete. After an orderly close, writes fail with `BrokenPipe` instead.
        let is_reset = self.is_read && self.error == Some(ErrorKind::ConnectionReset);
        Poll::Ready(if is_reset { Err(ErrorKind::ConnectionReset.into()) } else { Ok(()) })
    }
}

impl AsyncWrite for DeferWriteError {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, data));
        Poll::Ready(self.defer(written, || data.len()))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, parts));
        Poll::Ready(self.defer(written, || parts.iter().map(|part| part.len()).sum()))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    use super::*;

    #[tokio::test]
    async fn received_data_is_read_after_failed_writes_and_a_reset_is_reported() {
        for is_reset in [true, false] {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
            let stream = TcpStream::connect(listener.local_addr().expect("an address")).await.expect("it listens");
            let (mut server, _) = listener.accept().await.expect("a connection");
            let mut client = DeferWriteError::new(stream);
            server.write_all(b"response").await.expect("sent");
            if is_reset {
                server.set_zero_linger().expect("a socket");
            }
            drop(server);
            while client.error.is_none() {
                client.write_all(b"body").await.expect("sent or discarded");
            }
            let mut received = Vec::new();
            let ended = client.read_to_end(&mut received).await;
            assert_eq!((received.as_slice(), ended.is_err()), (&b"response"[..], is_reset));
            assert!(client.write_all(b"body").await.is_err(), "nothing is left to read");
        }
    }
}
