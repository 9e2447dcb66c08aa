//! gRPC service `History`: the measurements of the last day.

use std::{collections::BTreeSet, time::Duration};

use tonic::{Request, Response, Status};
use warren_proto::v1::{self, history_server};

use super::{Context, Error};
use crate::{
    history::{Entity, WINDOWS},
    lookup,
    messages::{convert, validate::Invalid},
    state::{Service, State},
};

const DEFAULT_WINDOW: Duration = Duration::from_secs(3600);
const DEFAULT_MAP_WINDOW: Duration = Duration::from_secs(300);
const USAGE_WINDOW: Duration = Duration::from_secs(60);

#[derive(Clone, Debug)]
pub(super) struct HistoryApi(pub(super) Context);

#[warren_handlers::handlers]
impl history_server::History for HistoryApi {
    async fn get_history(
        &self,
        request: Request<v1::GetHistoryRequest>,
    ) -> Result<Response<v1::GetHistoryResponse>, Status> {
        let window = window(request.get_ref().window, DEFAULT_WINDOW)?;
        let state = self.0.store.read().await.map_err(super::status)?;
        let entities = entities(&state, request.get_ref())?;
        Ok(Response::new(self.0.history.read(window, |excerpt| excerpt.charts(&entities))))
    }

    async fn get_service_map(
        &self,
        request: Request<v1::GetServiceMapRequest>,
    ) -> Result<Response<v1::GetServiceMapResponse>, Status> {
        let window = window(request.get_ref().window, DEFAULT_MAP_WINDOW)?;
        let stack = lookup::stack(&request.get_ref().stack)?;
        self.0.store.read().await.map_err(super::status)?;
        Ok(Response::new(self.0.history.read(window, |excerpt| excerpt.map(&stack))))
    }

    async fn list_service_usage(
        &self,
        request: Request<v1::ListServiceUsageRequest>,
    ) -> Result<Response<v1::ListServiceUsageResponse>, Status> {
        let scope = lookup::Scope::new(&request.get_ref().stack, request.get_ref().all_stacks)?;
        self.0.store.read().await.map_err(super::status)?;
        Ok(Response::new(self.0.history.read(USAGE_WINDOW, |excerpt| excerpt.usage(|stack| scope.includes(stack)))))
    }

    async fn compare_revisions(
        &self,
        request: Request<v1::CompareRevisionsRequest>,
    ) -> Result<Response<v1::CompareRevisionsResponse>, Status> {
        let state = self.0.store.read().await.map_err(super::status)?;
        let service = lookup::find::<Service>(&state, &request.get_ref().service)?;
        Ok(Response::new(self.0.verdicts.figures(&state, &service.id).unwrap_or_default()))
    }
}

fn window(requested: Option<pbjson_types::Duration>, default: Duration) -> Result<Duration, Error> {
    let window = requested.as_ref().map_or(default, convert::duration);
    if WINDOWS.contains(&window) {
        Ok(window)
    } else {
        Err(Invalid::new("window", "must be between 10 s and 24 h").into())
    }
}

/// Returns the entities of the histories whose sum is requested.
fn entities(state: &State, request: &v1::GetHistoryRequest) -> Result<Vec<Entity>, Error> {
    let visible = lookup::Scope::visible();
    Ok(match (request.service.as_str(), request.stack.as_str(), request.node.as_str()) {
        ("", "", "") if visible.is_everything() => vec![Entity::Cluster],
        ("", "", "") => {
            let stacks: BTreeSet<_> = state.services().map(|it| &it.stack).filter(|it| visible.includes(it)).collect();
            stacks.into_iter().cloned().map(Entity::Stack).collect()
        }
        (service, "", "") => vec![Entity::Service(lookup::find::<Service>(state, service)?.id.clone())],
        ("", stack, "") => vec![Entity::Stack(lookup::stack(stack)?)],
        ("", "", node) => vec![Entity::Node(lookup::node(state, node)?.id.clone())],
        (_, _, "") => return Err(Invalid::new("stack", "cannot be combined with a service: use STACK/NAME").into()),
        _ => return Err(Invalid::new("node", "cannot be combined with a service or a stack").into()),
    })
}
