//! gRPC service `VolumeTransfers`.

use tokio::{sync::mpsc, task::JoinHandle};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use warren_proto::v1::{self, move_volume_response as moving, volume_transfers_server};

use crate::{caller::Caller, transfers::Transfers};

/// Capacity of the queue of responses to a client.
const QUEUE: usize = 2;

/// Handles a request in a task of its own, on behalf of its caller.
fn detach<T, F>(request: Request<T>, handle: impl FnOnce(T) -> F) -> Result<JoinHandle<F::Output>, Status>
where
    F: Future<Output: Send> + Send + 'static,
{
    let caller = Caller::of(&request)?.clone();
    Ok(tokio::spawn(caller.during(handle(request.into_inner()))))
}

#[warren_handlers::handlers]
impl volume_transfers_server::VolumeTransfers for Transfers {
    type BackupVolumeStream = ReceiverStream<Result<v1::BackupVolumeResponse, Status>>;
    type MoveVolumeStream = ReceiverStream<Result<v1::MoveVolumeResponse, Status>>;

    async fn backup_volume(
        &self,
        request: Request<v1::BackupVolumeRequest>,
    ) -> Result<Response<Self::BackupVolumeStream>, Status> {
        let (transfers, (to, responses)) = (self.clone(), mpsc::channel(QUEUE));
        detach(request, |request| async move {
            if let Err(status) = transfers.back_up(&request.volume, &to).await {
                let _ = to.send(Err(status)).await;
            }
        })?;
        Ok(Response::new(ReceiverStream::new(responses)))
    }

    async fn restore_volume(
        &self,
        request: Request<Streaming<v1::RestoreVolumeRequest>>,
    ) -> Result<Response<v1::RestoreVolumeResponse>, Status> {
        let transfers = self.clone();
        let task = detach(request, |from| async move { transfers.restore(from).await })?;
        let summary = task.await.map_err(|error| Status::internal(error.to_string()))??;
        Ok(Response::new(v1::RestoreVolumeResponse { summary: Some(summary) }))
    }

    async fn move_volume(
        &self,
        request: Request<v1::MoveVolumeRequest>,
    ) -> Result<Response<Self::MoveVolumeStream>, Status> {
        let (transfers, (to, responses)) = (self.clone(), mpsc::channel(QUEUE));
        detach(request, |request| async move {
            let end = transfers.relocate(&request, &to).await.map(moving::Message::End);
            let _ = to.send(end.map(|end| v1::MoveVolumeResponse { message: Some(end) })).await;
        })?;
        Ok(Response::new(ReceiverStream::new(responses)))
    }
}
