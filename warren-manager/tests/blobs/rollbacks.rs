//! Returning to a revision whose blobs are gone, as they are after a restore.

use warren_proto::v1::deployments_client::DeploymentsClient;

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
