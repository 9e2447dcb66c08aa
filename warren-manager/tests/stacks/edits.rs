//! Scaling and restarting a service without sending its spec.

use serde_json::json;
use tonic::{Code, Status};
use warren_proto::v1::{self, deployments_client::DeploymentsClient, service_spec::Mode};

use super::objects::*;
use crate::seams::Manager;

async fn scale(manager: &Manager, service: &str, replicas: Option<u32>) -> Result<v1::Service, Status> {
    let request = v1::ScaleServiceRequest { service: service.to_owned(), replicas, ..Default::default() };
    Ok(DeploymentsClient::new(manager.direct()).scale_service(request).await?.into_inner().service.expect("a service"))
}

async fn restart(manager: &Manager, service: &str, request_id: &str) -> Result<v1::Service, Status> {
    let request = v1::RestartServiceRequest { service: service.to_owned(), request_id: request_id.to_owned() };
    let response = DeploymentsClient::new(manager.direct()).restart_service(request).await?;
    Ok(response.into_inner().service.expect("a service"))
}

#[tokio::test(start_paused = true)]
async fn scaling_and_restarting_keep_the_rest_of_the_spec() {
    let manager = Manager::current().await;
    manager.apply("", &[service("web")]).await;
    manager.apply("shop", &[service_with("web", json!({"aliases": ["www"], "container": {"env": {"A": "b"}}}))]).await;

    for (request_id, revision) in [("first", 2), ("first", 2), ("second", 3)] {
        assert_eq!(restart(&manager, "shop/web", request_id).await.expect("restarted").revision, revision);
    }
    for replicas in [3, 0] {
        let scaled = scale(&manager, "shop/web", Some(replicas)).await.expect("scaled");
        assert_eq!((scaled.stack.as_str(), scaled.revision), ("shop", 3));
        let spec = scaled.spec.expect("a spec");
        assert_eq!(spec.mode, Some(Mode::Replicated(v1::Replicated { replicas: replicas.into() })));
        assert_eq!(spec.aliases, ["www"]);
        assert_eq!(spec.container.expect("a container").env["A"], "b");
    }
}

#[tokio::test(start_paused = true)]
async fn scaling_needs_a_replicated_service_and_a_valid_number() {
    let manager = Manager::current().await;
    let objects = [service("web"), service_with("agent", json!({"global": {}})), job("migrate", "registry.test/demo")];
    manager.apply("", &objects).await;

    for (name, replicas, code, words) in [
        ("web", None, Code::InvalidArgument, "replicas"),
        ("web", Some(u32::MAX), Code::InvalidArgument, "replicas"),
        ("agent", Some(2), Code::FailedPrecondition, "is global"),
        ("migrate", Some(2), Code::FailedPrecondition, "warren job start migrate"),
        ("missing", Some(2), Code::NotFound, "missing"),
    ] {
        let status = scale(&manager, name, replicas).await.expect_err("refused");
        assert!(status.code() == code && status.message().contains(words), "{name}: {status}");
    }
    assert_eq!(restart(&manager, "migrate", "").await.expect_err("refused").code(), Code::FailedPrecondition);
}
