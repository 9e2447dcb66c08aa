//! Tests the gRPC service `Stacks`, and stacks in the calls for single objects.

mod deletions;
mod dependencies;
mod edits;
mod objects;
mod plans;
mod refusals;
mod rollbacks;
mod transactions;

use tonic::{Code, Status};
use warren_manager::state::SCHEMA;
use warren_proto::{
    details::{Details, Violation},
    v1::{self, object::Spec, stacks_client::StacksClient},
};

use crate::seams::{Direct, Disk, Manager, until};

impl Manager {
    async fn of_schema(schema: u32) -> Self {
        let manager = Self::start_with(&Disk::default(), 1, |settings| settings.newest_schema = schema).await;
        until("the schema is raised", || manager.core.state().schema() == schema).await;
        manager
    }

    async fn current() -> Self {
        Self::of_schema(SCHEMA).await
    }

    fn stacks(&self) -> StacksClient<Direct> {
        StacksClient::new(self.direct())
    }

    async fn send(&self, request: v1::ApplyRequest) -> Result<v1::Plan, Status> {
        Ok(self.stacks().apply(request).await?.into_inner())
    }

    async fn apply(&self, stack: &str, objects: &[Spec]) -> v1::Plan {
        self.send(request(stack, objects)).await.expect("applied")
    }

    /// Returns why a request is invalid, and checks that it has written nothing.
    async fn refused(&self, request: v1::ApplyRequest) -> Vec<Violation> {
        let before = self.revision();
        let status = self.send(request).await.expect_err("refused");
        assert_eq!((status.code(), self.revision()), (Code::InvalidArgument, before), "{status}");
        Details::of(&status).violations
    }

    /// Returns the objects of a stack, like `volume data, service db`.
    async fn objects(&self, stack: &str) -> String {
        let found = self.stacks().get_stack(v1::GetStackRequest { stack: stack.to_owned() }).await.expect("it exists");
        let objects = found.into_inner().stack.expect("a stack").objects;
        objects.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
    }

    fn revision(&self) -> u64 {
        self.core.state().revision()
    }
}

fn request(stack: &str, objects: &[Spec]) -> v1::ApplyRequest {
    let objects = objects.iter().map(|spec| v1::Object { spec: Some(spec.clone()) }).collect();
    v1::ApplyRequest { stack: stack.to_owned(), objects, ..Default::default() }
}

fn pruning(stack: &str, objects: &[Spec]) -> v1::ApplyRequest {
    v1::ApplyRequest { prune: true, ..request(stack, objects) }
}

/// Returns the steps of a plan, like `Create data, Unchanged db`.
fn steps(plan: &v1::Plan) -> String {
    plan.objects.iter().map(|it| format!("{:?} {}", it.action(), it.name)).collect::<Vec<_>>().join(", ")
}

fn fields(violations: &[Violation]) -> Vec<&str> {
    violations.iter().map(|violation| violation.field.as_str()).collect()
}
