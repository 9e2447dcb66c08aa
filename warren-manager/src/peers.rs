//! Connections to the other managers, for Raft messages, for blobs, and for calls that are forwarded to the leader.

use std::{collections::HashMap, io, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tonic::transport::Channel;
use warren_pki::{Credentials, Dialer};
use warren_proto::v1::{RaftMessage, raft_client::RaftClient};
use warren_raft::{Transport, TransportError};

/// Maximum size of a Raft message, in bytes. A message can carry many entries, each of up to 8 MiB.
pub(crate) const MAX_MESSAGE: usize = 1 << 30;

/// Raft messages above this size in bytes have their own connection. TCP delivers in order, so each of their packets
/// that is lost would also hold up the heartbeats.
const BULK: usize = 4 << 10;

type Pool = Arc<Mutex<HashMap<String, Channel>>>;

/// Connections to other managers, by address. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Peers {
    credentials: Credentials,
    channels: Pool,
    bulk_channels: Pool,
}

impl Peers {
    /// Creates a pool without connections.
    pub(crate) fn new(credentials: Credentials) -> Self {
        Self { credentials, channels: Pool::default(), bulk_channels: Pool::default() }
    }

    /// Returns the connection to the manager at `HOST:PORT`. It is established on first use, and again after it is
    /// lost.
    ///
    /// # Errors
    ///
    /// If the address is invalid.
    pub(crate) fn channel(&self, address: &str) -> Result<Channel, warren_pki::Error> {
        self.pooled(&self.channels, address)
    }

    fn pooled(&self, pool: &Pool, address: &str) -> Result<Channel, warren_pki::Error> {
        let mut channels = pool.lock();
        if let Some(channel) = channels.get(address) {
            return Ok(channel.clone());
        }
        let channel = self.unshared_channel(address)?;
        channels.insert(address.to_owned(), channel.clone());
        Ok(channel)
    }

    /// Like [`Self::channel`], but returns a new connection, which closes when it is no longer used.
    pub(crate) fn unshared_channel(&self, address: &str) -> Result<Channel, warren_pki::Error> {
        Ok(Dialer::new(address, &self.credentials)?.lazy())
    }
}

impl Transport for Peers {
    fn call<'a>(
        &'a self,
        recipient: Option<u64>,
        address: &'a str,
        message: Vec<u8>,
        time_limit: Duration,
    ) -> BoxFuture<'a, Result<Vec<u8>, TransportError>> {
        Box::pin(async move {
            let failed = |why: String| TransportError(why);
            let pool = if message.len() > BULK { &self.bulk_channels } else { &self.channels };
            let channel = self.pooled(pool, address).map_err(|error| failed(error.to_string()))?;
            let mut client =
                RaftClient::new(channel).max_decoding_message_size(MAX_MESSAGE).max_encoding_message_size(MAX_MESSAGE);
            let exchanged = client.exchange(RaftMessage { payload: message, recipient: recipient.unwrap_or(0) });
            match tokio::time::timeout(time_limit, exchanged).await {
                Ok(Ok(answer)) => Ok(answer.into_inner().payload),
                Ok(Err(status)) => Err(failed(status.message().to_owned())),
                Err(_) => Err(failed(format!("no answer within {time_limit:?}"))),
            }
        })
    }

    fn is_refused<'a>(&'a self, address: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let Ok(addresses) = warren_lookup::host_and_port(address).await else { return false };
            TcpStream::connect(&addresses[..])
                .await
                .is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
        })
    }
}
