//! gRPC service `Problems`.

use tonic::{Request, Response, Status};
use warren_proto::v1::{self, problems_server};

use super::Context;
use crate::{lookup::Scope, notifications::confine, problems};

#[derive(Clone, Debug)]
pub(super) struct ProblemsApi(pub(super) Context);

#[warren_handlers::handlers]
impl problems_server::Problems for ProblemsApi {
    async fn list_problems(
        &self,
        request: Request<v1::ListProblemsRequest>,
    ) -> Result<Response<v1::ListProblemsResponse>, Status> {
        let stack = &request.get_ref().stack;
        let scope = Scope::new(stack, stack.is_empty())?;
        let state = self.0.store.read_despite_stall().await.map_err(super::status)?;
        self.0.problems.memory.note_reader();
        let mut list = problems::list(&self.0.problems, &state, &scope);
        let visible = Scope::visible();
        list.problems.iter_mut().for_each(|problem| confine(problem, |stack| visible.includes(stack)));
        Ok(Response::new(list))
    }
}
