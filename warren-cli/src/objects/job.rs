//! Jobs.

use warren_proto::v1;

use super::request_id;
use crate::{
    client::{ClientArguments, all_pages, qualified},
    error::Error,
};

pub(crate) async fn get(client: &ClientArguments, job: &str) -> Result<v1::Job, Error> {
    let request = v1::GetJobRequest { job: client.qualify(job) };
    Ok(client.jobs().await?.get_job(request).await?.into_inner().job.unwrap_or_default())
}

pub(crate) async fn list(client: &ClientArguments) -> Result<Vec<v1::Job>, Error> {
    let mut api = client.jobs().await?;
    all_pages(async |page_token| {
        let (stack, all_stacks) = (client.stack().to_proto(), client.all_stacks());
        let request = v1::ListJobsRequest { page_size: 0, page_token, stack, all_stacks };
        let page = api.list_jobs(request).await?.into_inner();
        Ok((page.jobs, page.next_page_token))
    })
    .await
}

/// Whether a job has a run that has not ended.
pub(crate) async fn is_active(client: &ClientArguments, job: &str) -> Result<bool, Error> {
    Ok(get(client, job).await?.runs.iter().any(|run| run.ended_at.is_none()))
}

/// Stops the run with this number, or all for 0.
pub(crate) async fn stop(client: &ClientArguments, job: &str, run: u32) -> Result<(), Error> {
    let request = v1::StopJobRequest { job: client.qualify(job), run, request_id: request_id() };
    client.jobs().await?.stop_job(request).await.map(drop).map_err(Error::from)
}

pub(crate) async fn delete(client: &ClientArguments, job: &str) -> Result<(), Error> {
    let request = v1::DeleteJobRequest { job: client.qualify(job), request_id: request_id() };
    client.jobs().await?.delete_job(request).await.map(drop).map_err(Error::from)
}

/// Returns a job's name, qualified with its stack.
pub(crate) fn name(job: &v1::Job) -> String {
    qualified(&job.stack, job.spec.as_ref().map_or("", |spec| &spec.name))
}

/// Returns the run with this number, or else the latest.
pub(crate) fn run(job: &v1::Job, number: Option<u32>) -> Result<&v1::JobRun, Error> {
    job.runs.iter().rfind(|run| number.is_none_or(|number| run.number == number)).ok_or_else(|| {
        let number = number.map(|number| format!(" {number}")).unwrap_or_default();
        tonic::Status::not_found(format!("there is no run{number} of job {:?}", name(job))).into()
    })
}

/// Returns a name like `STEM-kqzwbx`. With digits, it could be that of a container.
pub(crate) fn random_name(stem: &str) -> String {
    stem.chars().chain(['-']).chain((0..6).map(|_| rand::random_range('a'..='z'))).collect()
}

/// Marks the container of a job that has a [`random_name`] and will be removed, so that it gets no series of its own.
pub(crate) fn mark_one_off(container: &mut v1::ContainerSpec) {
    container.labels.insert(warren_spec::ONE_OFF_LABEL.to_owned(), String::new());
}
