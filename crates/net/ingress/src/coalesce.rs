//! Sends the frames of several HTTP/2 responses with one system call. The `h2` crate flushes its connection after each
//! DATA frame of more than 256 bytes, even if other responses are ready.

use std::{
    io::{self, IoSlice},
    mem,
    pin::Pin,
    task::{Context, Poll},
};

use tokio::io::{AsyncRead, AsyncWrite, BufWriter, ReadBuf};

/// Maximum number of bytes that are held back: one TLS record. Longer writes are not copied.
const CAPACITY: usize = 16 << 10;

/// A buffered connection that puts off the first flush after a write, and wakes its task instead. The data is sent when
/// two flushes follow each other with no write in between, or when the buffer is full. It never waits for a timer.
///
/// Only for the `h2` crate, which flushes whenever it is polled. The flush that is put off reports success: if it were
/// pending, other frames would stay in `h2`'s queue, from which a reset of their stream removes them.
#[derive(Debug)]
pub(crate) struct Coalesce<T> {
    stream: BufWriter<T>,
    /// Whether something was written since the last attempt to flush.
    has_grown: bool,
}

impl<T: AsyncWrite> Coalesce<T> {
    pub(crate) fn new(stream: T) -> Self {
        Self { stream: BufWriter::with_capacity(CAPACITY, stream), has_grown: false }
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> AsyncRead for Coalesce<T> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Coalesce<T> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        self.has_grown = true;
        Pin::new(&mut self.stream).poll_write(cx, data)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.has_grown = true;
        Pin::new(&mut self.stream).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if mem::take(&mut self.has_grown) && !self.stream.buffer().is_empty() {
            cx.waker().wake_by_ref();
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    /// Writes and flushes. Returns the number of bytes that have been sent so far.
    async fn send(connection: &mut Coalesce<Vec<u8>>, length: usize) -> usize {
        connection.write_all(&vec![0; length]).await.expect("it is memory");
        connection.flush().await.expect("it is memory");
        connection.stream.get_ref().len()
    }

    #[tokio::test]
    async fn short_writes_are_sent_together_once_no_more_follow() {
        let mut connection = Coalesce::new(Vec::new());
        assert_eq!(send(&mut connection, 1000).await, 0);
        assert_eq!(send(&mut connection, 1000).await, 0);
        assert_eq!(send(&mut connection, 0).await, 2000);
        assert_eq!(send(&mut connection, CAPACITY).await, 2000 + CAPACITY);
    }
}
