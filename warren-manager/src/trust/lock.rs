//! A manager locked by autolock: it waits at its socket for the unlock key, and rejects all other calls.

use std::{
    io,
    path::{Path, PathBuf},
    pin::Pin,
    task::{Context, Poll},
};

use http::{Request, Response};
use tokio::{net::UnixListener, sync::mpsc};
use tokio_stream::wrappers::UnixListenerStream;
use tonic::{Code, Status, body::Body, service::Routes, transport::Server};
use tower::{Layer, Service};
use warren_proto::{
    details::Details,
    v1::{
        self, Cause,
        lock_server::{Lock, LockServer},
    },
};

use crate::trust::vault::{self, UnlockKey, Vault};

/// How long pending responses may take after the socket's shutdown has begun.
const ANSWERED: std::time::Duration = std::time::Duration::from_secs(2);

#[derive(Clone, Debug)]
struct Locked {
    directory: PathBuf,
    unlocked: mpsc::Sender<Vault>,
}

#[warren_handlers::handlers]
impl Lock for Locked {
    async fn unlock(
        &self,
        request: tonic::Request<v1::UnlockRequest>,
    ) -> Result<tonic::Response<v1::UnlockResponse>, Status> {
        let key: UnlockKey = request.into_inner().unlock_key.parse().map_err(refused)?;
        let vault = Vault::unlock(&self.directory, &key).map_err(refused)?;
        // Another call may have unlocked the manager first.
        let _ = self.unlocked.try_send(vault);
        Ok(tonic::Response::new(v1::UnlockResponse {}))
    }
}

fn refused(error: vault::Error) -> Status {
    match error {
        vault::Error::UnlockKey => Status::permission_denied(error.to_string()),
        error => Status::internal(error.to_string()),
    }
}

/// Rejects all calls with the reason `why`, except those to the gRPC service `but`.
#[derive(Clone, Copy, Debug)]
struct Refuse {
    why: &'static str,
    cause: Cause,
    but: Option<&'static str>,
}

#[derive(Clone, Debug)]
struct Refusing<S>(Refuse, S);

const ONLY_UNLOCK: Refuse = Refuse {
    why: "this manager is locked: run `warren cluster unlock`",
    cause: Cause::Locked,
    but: Some("/warren.v1.Lock/"),
};

impl<S> Layer<S> for Refuse {
    type Service = Refusing<S>;

    fn layer(&self, inner: S) -> Refusing<S> {
        Refusing(*self, inner)
    }
}

impl<S> Service<Request<Body>> for Refusing<S>
where
    S: Service<Request<Body>, Response = Response<Body>>,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, S::Error>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.1.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        if self.0.but.is_some_and(|but| request.uri().path().starts_with(but)) {
            return Box::pin(self.1.call(request));
        }
        let refused = Details::from(self.0.cause).status(Code::Unavailable, self.0.why);
        Box::pin(async move { Ok(refused.into_http()) })
    }
}

/// Rejects every call at the socket of a manager that is in no cluster with the reason `why`, until `end` completes.
///
/// # Errors
///
/// When the socket cannot be served.
pub(crate) async fn refuse(
    socket: UnixListener,
    why: &'static str,
    end: impl Future<Output = ()> + Send,
) -> Result<(), tonic::transport::Error> {
    let nothing = Routes::builder().routes();
    let server = Server::builder().layer(Refuse { why, cause: Cause::NotInCluster, but: None }).add_routes(nothing);
    server.serve_with_incoming_shutdown(UnixListenerStream::new(socket), end).await
}

/// Waits for the unlock key of the manager of `directory`, and returns its vault.
///
/// # Errors
///
/// When the socket cannot be served.
pub(crate) async fn wait(directory: &Path, socket: UnixListener) -> io::Result<Vault> {
    let (unlocked, mut received) = mpsc::channel(1);
    let (end, ended) = tokio::sync::oneshot::channel::<()>();
    let lock = Locked { directory: directory.to_owned(), unlocked };
    let served = Server::builder().layer(ONLY_UNLOCK).add_service(LockServer::new(lock)).serve_with_incoming_shutdown(
        UnixListenerStream::new(socket),
        async {
            // Completes when `end` is dropped.
            let _ = ended.await;
        },
    );
    tokio::pin!(served);
    let vault = tokio::select! {
        vault = received.recv() => vault,
        served = &mut served => return Err(served.map_or_else(io::Error::other, |()| io::ErrorKind::BrokenPipe.into())),
    };
    drop(end);
    // Let the caller that unlocked the manager receive its response, but do not wait for idle connections.
    if let Ok(served) = tokio::time::timeout(ANSWERED, served).await {
        served.map_err(io::Error::other)?;
    }
    vault.ok_or_else(|| io::ErrorKind::BrokenPipe.into())
}
