//! gRPC service `Jobs`: creates, lists and deletes jobs, and starts and stops their runs.

use std::sync::Arc;

use tonic::{Request, Response, Status};
use warren_proto::v1::{self, jobs_server};

use super::{Context, Error, pages};
use crate::{
    admission::{changes, checks, images, second_writers},
    clock::Timestamp,
    control::{jobs, schedule::Schedule},
    lookup,
    messages::{convert, validate},
    state::{Change, Expected, JobChange, Record as _, Rejection, Run, RunOutcome, Service, State, Transaction},
};

#[derive(Clone, Debug)]
pub(super) struct Jobs(pub(super) Context);

/// Converts a job for a response, with what its active runs wait for.
pub(super) fn wire(job: &Service, state: &State) -> v1::Job {
    let run = |run: &Arc<Run>| v1::JobRun {
        number: run.number,
        state: run.state.into(),
        message: if run.is_active() {
            jobs::why_waiting(state, job, run).unwrap_or_default()
        } else {
            run.message.clone()
        },
        revision: run.revision,
        scheduled_for: run.scheduled_for.map(Timestamp::to_proto),
        created_at: Some(run.created_at.to_proto()),
        ended_at: run.ended_at.map(Timestamp::to_proto),
        exit_code: run.exit_code,
        container_ids: convert::text(&run.attempts),
        deadline_exceeded: run.deadline_exceeded,
    };
    let schedule = job.spec.job.as_ref().and_then(Schedule::of);
    v1::Job {
        id: job.id.to_string(),
        version: job.version,
        created_at: Some(job.created_at.to_proto()),
        updated_at: Some(job.updated_at.to_proto()),
        spec: Some(job.spec.to_proto()),
        runs: state.runs_of(&job.id).map(run).collect(),
        next_run_at: schedule.and_then(|it| it.after(state.scheduled_until(job))).map(Timestamp::to_proto),
        stack: job.stack.to_proto(),
    }
}

fn shown(state: &State, reference: &str) -> Result<v1::Job, Error> {
    Ok(wire(&*lookup::job(state, reference)?, state))
}

impl Jobs {
    /// Commits changes, and returns their revision: for a repeated request, that of the first one.
    async fn write(&self, request_id: String, changes: Vec<Change>) -> Result<u64, Error> {
        validate::request_id(&request_id)?;
        images::require_blobs(&self.0.admission, &changes).await?;
        Ok(self.0.store.transact(&Transaction { request_id, changes, ..Transaction::default() }).await?)
    }

    async fn create(&self, mut request: v1::CreateJobRequest) -> Result<v1::CreateJobResponse, Error> {
        if let Some(spec) = &mut request.spec {
            spec.job.get_or_insert_default();
        }
        let stack = lookup::stack(&request.stack)?;
        let spec = checks::validated(&self.0.admission, &stack, request.spec)?;
        let spec = images::pinned(&self.0.admission, &stack, spec, None, false).await?;
        let (state, name) = (self.0.store.read().await?, stack.qualify(&spec.name));
        if !state.is_applied(&request.request_id) {
            if let Some(known) = state.service_named(&stack, &spec.name) {
                return Err(Rejection::Exists(known.label()).into());
            }
            checks::check(&self.0.admission, &state, &stack, &spec, None)?;
            self.write(request.request_id, vec![changes::create(&self.0.admission, stack, spec)]).await?;
        }
        let after = self.0.store.view();
        let job = shown(&after, &name)?;
        Ok(v1::CreateJobResponse { warnings: second_writers::warnings_alone(&state, &after, &job.id), job: Some(job) })
    }

    async fn start(&self, request: v1::StartJobRequest) -> Result<v1::StartJobResponse, Error> {
        let state = self.0.store.read().await?;
        let job = lookup::job(&state, &request.job)?;
        if let Some(why) = jobs::why_busy(&state, &job).filter(|_| !state.is_applied(&request.request_id)) {
            return Err(Error::Precondition(format!("{} cannot start: {why}", job.label())));
        }
        let start = Change::Job(job.id.clone(), JobChange::Start(self.0.environment.now()));
        let revision = self.write(request.request_id, vec![start]).await?;
        let state = self.0.store.view();
        let run = state.runs_of(&job.id).find(|run| run.made_at == revision);
        let run = run.ok_or_else(|| Error::Precondition("the run of this request is no longer kept".to_owned()))?;
        Ok(v1::StartJobResponse { job: Some(wire(&job, &state)), run: run.number })
    }

    async fn stop(&self, request: v1::StopJobRequest) -> Result<v1::Job, Error> {
        let state = self.0.store.read().await?;
        let job = lookup::job(&state, &request.job)?;
        if request.run != 0 && state.run(&job.id, request.run).is_none() {
            return Err(Rejection::NotFound(format!("run {} of {}", request.run, job.label())).into());
        }
        let runs = state.runs_of(&job.id).filter(|run| run.is_active() && [0, run.number].contains(&request.run));
        let end = |run: &Arc<Run>| {
            let outcome = RunOutcome::Stopped("stopped on request".to_owned());
            Change::Job(job.id.clone(), JobChange::End { run: run.number, outcome, at: self.0.environment.now() })
        };
        let changes = runs.map(end).collect();
        self.write(request.request_id, changes).await?;
        Ok(wire(&job, &self.0.store.view()))
    }

    async fn delete(&self, request: v1::DeleteJobRequest) -> Result<(), Error> {
        let state = self.0.store.read().await?;
        if !state.is_applied(&request.request_id) {
            let id = lookup::job(&state, &request.job)?.id.clone();
            self.write(
                request.request_id,
                vec![Change::DeleteService { id, expected: Expected::Any, ports_stay: true }],
            )
            .await?;
        }
        Ok(())
    }
}

#[warren_handlers::handlers]
impl jobs_server::Jobs for Jobs {
    async fn create_job(
        &self,
        request: Request<v1::CreateJobRequest>,
    ) -> Result<Response<v1::CreateJobResponse>, Status> {
        Ok(Response::new(self.create(request.into_inner()).await?))
    }

    async fn start_job(&self, request: Request<v1::StartJobRequest>) -> Result<Response<v1::StartJobResponse>, Status> {
        Ok(Response::new(self.start(request.into_inner()).await?))
    }

    async fn stop_job(&self, request: Request<v1::StopJobRequest>) -> Result<Response<v1::StopJobResponse>, Status> {
        Ok(Response::new(v1::StopJobResponse { job: Some(self.stop(request.into_inner()).await?) }))
    }

    async fn get_job(&self, request: Request<v1::GetJobRequest>) -> Result<Response<v1::GetJobResponse>, Status> {
        let state = self.0.store.read().await.map_err(super::status)?;
        Ok(Response::new(v1::GetJobResponse { job: Some(shown(&state, &request.get_ref().job)?) }))
    }

    async fn list_jobs(&self, request: Request<v1::ListJobsRequest>) -> Result<Response<v1::ListJobsResponse>, Status> {
        let request = request.into_inner();
        let state = self.0.store.read().await.map_err(super::status)?;
        let scope = lookup::Scope::new(&request.stack, request.all_stacks)?;
        let mut jobs: Vec<_> =
            state.services().filter(|it| it.spec.job.is_some() && scope.includes(&it.stack)).collect();
        let key = |job: &&Arc<Service>| pages::key(&job.stack, &job.spec.name);
        jobs.sort_by_cached_key(key);
        let (jobs, next_page_token) =
            pages::page(jobs, key, (request.page_size, &request.page_token), |job| Ok(wire(job, &state)))?;
        Ok(Response::new(v1::ListJobsResponse { jobs, next_page_token }))
    }

    async fn delete_job(
        &self,
        request: Request<v1::DeleteJobRequest>,
    ) -> Result<Response<v1::DeleteJobResponse>, Status> {
        self.delete(request.into_inner()).await?;
        Ok(Response::new(v1::DeleteJobResponse {}))
    }
}
