//! gRPC service `Raft`: receives Raft messages from other managers.

use tonic::{Request, Response, Status};
use warren_proto::v1::{self, raft_server};
use warren_raft::Node;

/// The gRPC service for Raft messages from other managers.
#[derive(Clone, Debug)]
pub(super) struct Raft(pub(super) Node);

#[warren_handlers::handlers]
impl raft_server::Raft for Raft {
    async fn exchange(&self, request: Request<v1::RaftMessage>) -> Result<Response<v1::RaftMessage>, Status> {
        let v1::RaftMessage { payload, recipient } = request.into_inner();
        let own = self.0.id();
        if ![0, own].contains(&recipient) {
            return Err(Status::failed_precondition(format!(
                "manager {own} has this address, not manager {recipient}"
            )));
        }
        let answer = self.0.handle(&payload).await;
        let answer = answer.map_err(|error| Status::invalid_argument(error.to_string()))?;
        Ok(Response::new(v1::RaftMessage { payload: answer, recipient: 0 }))
    }
}
