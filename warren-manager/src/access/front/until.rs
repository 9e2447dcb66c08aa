//! Ends streaming responses early, for example when the caller is removed from the cluster.

use futures::{StreamExt as _, future::BoxFuture};
use http::{HeaderMap, Response};
use http_body::{Body as _, Frame};
use http_body_util::{BodyStream, StreamBody};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, body::Body};

/// Forwards a response until `over` resolves, then ends it with that status. A separate task does this, so that a
/// client that does not read is cut off as well and the work for its call ends.
pub(super) fn until_over(mut over: BoxFuture<'static, Status>, response: Response<Body>) -> Response<Body> {
    // Leave an error response without a body ("Trailers-Only") as it is: clients other than tonic's require that form.
    if response.body().is_end_stream() {
        return response;
    }
    response.map(|body| {
        let (sender, receiver) = mpsc::channel(1);
        tokio::spawn(async move {
            let mut frames = BodyStream::new(body);
            let why = loop {
                let frame = tokio::select! {
                    frame = frames.next() => frame,
                    why = &mut over => break why,
                    () = sender.closed() => return,
                };
                let Some(frame) = frame else { return };
                tokio::select! {
                    sent = sender.send(frame) => if sent.is_err() { return },
                    why = &mut over => break why,
                }
            };
            drop(frames);
            let mut trailers = HeaderMap::new();
            if why.add_header(&mut trailers).is_ok() {
                let _ = sender.send(Ok(Frame::trailers(trailers))).await;
            }
        });
        Body::new(StreamBody::new(ReceiverStream::new(receiver)))
    })
}
