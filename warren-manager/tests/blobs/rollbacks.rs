//! Returning to a revision whose blobs are gone, as they are after a restore.

use std::time::Duration;

use warren_proto::v1::{deployments_client::DeploymentsClient, services_client::ServicesClient};

use super::*;

#[tokio::test]
async fn no_rollback_returns_to_files_that_are_gone() {
    let host = Host::found().await;
    for blob in [b"old", b"new"] {
        host.push(blob).await;
        host.stacks().apply(applying("web", 1, mounting(blob))).await.expect("applied");
    }
    std::fs::remove_file(host.file(b"old")).expect("it is there");

    let why = format!("./site of service \"web\": no manager has blob {}", digest(b"old"));
    let of_stack = |dry_run| v1::RollbackStackRequest { revision: 1, dry_run, ..Default::default() };
    for dry_run in [true, false] {
        assert_fails(host.stacks().rollback_stack(of_stack(dry_run)).await, Code::FailedPrecondition, &why);
    }
    let mut deployments = DeploymentsClient::new(host.root());
    let of_service = v1::RollbackServiceRequest { service: "web".to_owned(), revision: 1, ..Default::default() };
    assert_fails(deployments.rollback_service(of_service).await, Code::FailedPrecondition, &why);
    let action = v1::DeploymentAction::Abort.into();
    let abort = v1::SteerDeploymentRequest { service: "web".to_owned(), action, ..Default::default() };
    assert_fails(deployments.steer_deployment(abort).await, Code::FailedPrecondition, &why);

    host.push(b"old").await;
    host.stacks().rollback_stack(of_stack(false)).await.expect("rolled back");
}

#[tokio::test]
async fn a_failed_deployment_pauses_until_the_files_for_its_rollback_are_back() {
    let host = Host::found().await;
    host.push(b"old").await;
    host.stacks().apply(applying("web", 1, mounting(b"old"))).await.expect("applied");
    std::fs::remove_file(host.file(b"old")).expect("it is there");

    // Without a node, it makes no progress.
    let mut failing = applying("web", 1, mounting(b"new"));
    let Some(v1::object::Spec::Service(spec)) = &mut failing.objects[0].spec else { panic!("a service") };
    spec.update_config = Some(v1::UpdateConfig {
        on_failure: v1::FailureAction::Rollback.into(),
        progress_deadline: Some(Duration::from_secs(1).into()),
        ..Default::default()
    });
    host.push(b"new").await;
    host.stacks().apply(failing).await.expect("applied");

    let deployment = async || {
        let request = v1::GetServiceRequest { service: "web".to_owned(), applied: false };
        let service = ServicesClient::new(host.root()).get_service(request).await.expect("found").into_inner().service;
        service.and_then(|service| service.deployment).unwrap_or_default()
    };
    until("it pauses", async || deployment().await.message.contains("cannot be rolled back: ./site of service")).await;
    host.push(b"old").await;
    until("it rolls back", async || deployment().await.restores_revision == 1).await;
}
