//! gRPC service `Incidents`.

use std::cmp::Reverse;

use tonic::{Request, Response, Status};
use warren_manager_monitor::incidents;
use warren_proto::v1::{self, incidents_server};

use super::{Context, Error};
use crate::{
    lookup::Scope,
    state::{Change, IncidentChange, time_of},
};

#[derive(Clone, Debug)]
pub(super) struct IncidentsApi(pub(super) Context);

impl IncidentsApi {
    /// Returns those whose ids have a prefix. The figures of open ones are up to date.
    async fn find(&self, stack: &str, prefix: &str) -> Result<Vec<v1::Incident>, Status> {
        let Context { store, problems, .. } = &self.0;
        let scope = Scope::new(stack, stack.is_empty())?;
        let state = store.read().await.map_err(super::status)?;
        let visible = Scope::visible();
        let records = state.incidents().filter(|incident| incident.id.as_str().starts_with(prefix));
        let mut found = Vec::from_iter(records.filter_map(|incident| incidents::part_in(incident, &scope, &visible)));
        let now = store.now();
        for open in found.iter_mut().filter(|incident| incident.ended_at.is_none()) {
            problems.measure(open, &state, now, now);
        }
        Ok(found)
    }

    /// Returns the one whose id has a prefix, with the part of `stack` if it has one.
    async fn find_one(&self, stack: &str, name: String) -> Result<v1::Incident, Status> {
        let mut found = self.find(stack, &name).await?;
        if found.is_empty() {
            // The stack of a culprit that was down has no part.
            found = self.find("", &name).await?;
        }
        match found.pop().filter(|_| !name.is_empty()) {
            None => Err(Error::NotFound { kind: "incident", name }.into()),
            Some(_) if !found.is_empty() => Err(Error::Ambiguous { kind: "incident", name }.into()),
            Some(incident) => Ok(incident),
        }
    }
}

#[warren_handlers::handlers]
impl incidents_server::Incidents for IncidentsApi {
    async fn list_incidents(
        &self,
        request: Request<v1::ListIncidentsRequest>,
    ) -> Result<Response<v1::ListIncidentsResponse>, Status> {
        let mut incidents = self.find(&request.get_ref().stack, "").await?;
        incidents.sort_by_key(|incident| Reverse(time_of(incident.started_at)));
        for incident in &mut incidents {
            incident.chart = None;
            incident.earlier_causes.clear();
        }
        Ok(Response::new(v1::ListIncidentsResponse { incidents }))
    }

    async fn get_incident(
        &self,
        request: Request<v1::GetIncidentRequest>,
    ) -> Result<Response<v1::GetIncidentResponse>, Status> {
        let v1::GetIncidentRequest { incident, stack } = request.into_inner();
        Ok(Response::new(v1::GetIncidentResponse { incident: Some(self.find_one(&stack, incident).await?) }))
    }

    async fn delete_incident(
        &self,
        request: Request<v1::DeleteIncidentRequest>,
    ) -> Result<Response<v1::DeleteIncidentResponse>, Status> {
        let v1::DeleteIncidentRequest { incident, request_id } = request.into_inner();
        if !self.0.store.read().await.map_err(super::status)?.is_applied(&request_id) {
            let found = self.find_one("", incident).await?;
            if found.ended_at.is_none() {
                let why = "the incident has not ended, and would be recorded again: remove it once it has";
                return Err(Error::Precondition(why.to_owned()).into());
            }
            self.0.commit_once(request_id, vec![Change::Incident(IncidentChange::Delete(found.id.into()))]).await?;
        }
        Ok(Response::new(v1::DeleteIncidentResponse {}))
    }
}
