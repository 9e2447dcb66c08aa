//! gRPC service `Events`: streams recent and new events.

use std::{pin::Pin, sync::Arc, time::Duration};

use tokio::sync::{broadcast::error::RecvError, mpsc};
use tokio_stream::{Stream, wrappers::ReceiverStream};
use tonic::{Request, Response, Status};
use warren_proto::v1::{self, events_server};

use super::Context;
use crate::{
    lookup::Scope,
    messages::validate::Invalid,
    state::is_routine,
    telemetry::feed::{Feed, REMEMBERED},
};

#[derive(Clone, Debug)]
pub(super) struct Events(pub(super) Context, pub(super) Feed);

/// Capacity of a client's queue.
const QUEUE: usize = 256;
const MAX_TYPES: usize = 100;

fn is_asked_for(types: &[String], event: &v1::Event) -> bool {
    types.is_empty() || types.iter().any(|asked| event.r#type.starts_with(asked.as_str()))
}

/// Whether an event is about an object of these stacks. Callers that are confined to some stacks also see the nodes.
fn is_in(scope: &Scope, event: &v1::Event) -> bool {
    const KINDS: [&str; 9] =
        ["certificate.", "config.", "container.", "deployment.", "ingress.", "job.", "secret.", "service.", "volume."];
    match scope {
        Scope::Everything => true,
        Scope::Granted(_) if event.r#type.starts_with("node.") => true,
        _ => scope.includes_named(&event.stack) && KINDS.iter().any(|kind| event.r#type.starts_with(kind)),
    }
}

/// Returns the oldest revision that a client can continue from, if events after `since` have already been discarded.
fn forgotten(remembered: &[Arc<v1::Event>], since: u64, most: usize) -> Option<u64> {
    // Older events may have outlasted routine ones.
    let mut routine = remembered.iter().filter(|event| is_routine(&event.r#type, event.actor.is_some()));
    let oldest = routine.next().or(remembered.first()).filter(|_| remembered.len() >= most)?.revision;
    (0 < since && since < oldest).then_some(oldest)
}

type Sent = Result<v1::StreamEventsResponse, Status>;

/// How long a new leader may take to begin recording events.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Sends an event. Fails if the client has disconnected.
async fn send(to: &mpsc::Sender<Sent>, event: Arc<v1::Event>) -> Result<(), ()> {
    let event = Some(v1::Event::clone(&event));
    to.send(Ok(v1::StreamEventsResponse { event })).await.map_err(drop)
}

#[warren_handlers::handlers]
impl events_server::Events for Events {
    type StreamEventsStream = Pin<Box<dyn Stream<Item = Sent> + Send>>;

    async fn stream_events(
        &self,
        request: Request<v1::StreamEventsRequest>,
    ) -> Result<Response<Self::StreamEventsStream>, Status> {
        let v1::StreamEventsRequest { event_types, follow, since_revision, tail, stack } = request.into_inner();
        let scope = Scope::new(&stack, stack.is_empty())?;
        if event_types.len() > MAX_TYPES {
            let why = format!("are more than {MAX_TYPES}");
            return Err(super::Error::from(Invalid::new("event_types", why)).into());
        }
        self.0.store.read().await.map_err(super::status)?;
        let followed = tokio::time::timeout(BEGIN_TIMEOUT, self.1.follow()).await;
        let (remembered, mut live) = followed.map_err(|_| Status::unavailable("this manager no longer leads"))?;
        if let Some(oldest) = forgotten(&remembered, since_revision, REMEMBERED) {
            let why = format!(
                "some events after revision {since_revision} are no longer stored: start from revision {oldest}"
            );
            return Err(Status::out_of_range(why));
        }
        let mut leads = self.1.leads();
        let (sender, receiver) = mpsc::channel(QUEUE);
        let wanted = move |event: &Arc<v1::Event>| is_asked_for(&event_types, event) && is_in(&scope, event);
        tokio::spawn(async move {
            // New events are sent regardless of their revision: an event that changes no state, such as a node going
            // silent, has the same revision as the one before.
            let since = |event: &Arc<v1::Event>| event.revision > since_revision && wanted(event);
            let remembered: Vec<_> = remembered.into_iter().filter(since).collect();
            let skipped = tail.map_or(0, |tail| remembered.len().saturating_sub(tail as usize));
            for event in remembered.into_iter().skip(skipped) {
                if send(&sender, event).await.is_err() {
                    return;
                }
            }
            if !follow {
                return;
            }
            loop {
                let event = tokio::select! {
                    event = live.recv() => event,
                    // From now on, only the new leader records events.
                    () = async { drop(leads.wait_for(|leads| !*leads).await) } => {
                        let _ = sender.send(Err(Status::unavailable("this manager no longer leads"))).await;
                        return;
                    }
                    () = sender.closed() => return,
                };
                let sent = match event {
                    Ok(event) if wanted(&event) => send(&sender, event).await,
                    Ok(_) => Ok(()),
                    Err(RecvError::Lagged(missed)) => {
                        let why = format!(
                            "{missed} events were dropped, because they were read too slowly: run the command again"
                        );
                        let _ = sender.send(Err(Status::data_loss(why))).await;
                        return;
                    }
                    Err(RecvError::Closed) => return,
                };
                if sent.is_err() {
                    return;
                }
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_for_discarded_events_are_detected() {
        let event = |revision| Arc::new(v1::Event { revision, ..Default::default() });
        let all: Vec<_> = (5..8).map(event).collect();
        assert_eq!(forgotten(&all, 0, 3), None, "whatever there is");
        assert_eq!(forgotten(&all, 4, 3), Some(5));
        assert_eq!(forgotten(&all, 5, 3), None);
        assert_eq!(forgotten(&all, 4, 4), None, "nothing was forgotten yet");
        assert_eq!(forgotten(&[], 4, 3), None);

        let started = Arc::new(v1::Event { revision: 9, r#type: "container.started".to_owned(), ..Default::default() });
        assert_eq!(forgotten(&[event(2), event(5), started], 5, 3), Some(9), "those between may have been dropped");
    }
}
