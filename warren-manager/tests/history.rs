//! Tests the gRPC service `History` on managers with real connections.

use std::time::Duration;

use serde_json::json;
use tokio_stream::StreamExt as _;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Code, Status, transport::Channel};
use warren_proto::v1::{
    self, HistoryGapCause, agent_message::Message, dispatcher_client::DispatcherClient, history_client::HistoryClient,
    nodes_client::NodesClient, services_client::ServicesClient,
};

use crate::blobs::{
    assert_fails,
    host::{Host, PASSIVE},
    until,
};

/// Runs an agent whose count of the starts of `web` grows from `before` to `after`. It reconnects until it is dropped.
fn agent(channel: Channel, before: u64, after: u64) -> AbortOnDropHandle<()> {
    let snapshot = |starts: u64| {
        let series = v1::Series {
            start_unix_millis: 0,
            metric: "warren_container_start_duration_seconds".to_owned(),
            labels: [("service".to_owned(), "web".to_owned())].into(),
            value: Some(v1::series::Value::Histogram(v1::ExponentialHistogram {
                buckets: vec![starts],
                ..Default::default()
            })),
        };
        Message::Telemetry(v1::TelemetrySnapshot { series: vec![series], ..Default::default() })
    };
    AbortOnDropHandle::new(tokio::spawn(async move {
        loop {
            let hello = Message::Hello(v1::Hello {
                node_id: "node".to_owned(),
                schema: warren_manager::state::SCHEMA,
                ..Default::default()
            });
            let messages = [hello, snapshot(before), snapshot(after)].map(|it| v1::AgentMessage { message: Some(it) });
            let outgoing = tokio_stream::iter(messages).chain(tokio_stream::pending());
            if let Ok(mut session) = DispatcherClient::new(channel.clone()).session(outgoing).await {
                while let Ok(Some(_)) = session.get_mut().message().await {}
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }))
}

async fn get(host: &Host, request: serde_json::Value) -> Result<v1::GetHistoryResponse, Status> {
    let request: v1::GetHistoryRequest = serde_json::from_value(request).expect("a request");
    Ok(HistoryClient::new(host.root()).get_history(request).await?.into_inner())
}

/// Waits until `web` has starts. Returns their number, and the cause of the gap at the beginning.
async fn starts(host: &Host) -> (u64, HistoryGapCause) {
    let mut found = None;
    until("there are starts", async || {
        let history = get(host, json!({"service": "web"})).await.unwrap_or_default();
        found = history.start_times.and_then(|times| times.summary).map(|all| (all.count, history.gaps[0].cause()));
        found.is_some()
    })
    .await;
    found.expect("it was found")
}

#[tokio::test]
async fn a_new_leader_adds_to_the_counts_of_the_previous_one() {
    let mut first = Host::found().await;
    let node = json!({"nodeId": "node", "description": {"hostname": "node", "resources": {"cpuMillis": 1000}}});
    let node: v1::RegisterNodeRequest = serde_json::from_value(node).expect("a request");
    NodesClient::new(first.root()).register_node(node).await.expect("registered");
    let web = json!({"spec": {"name": "web", "replicated": {}, "container": {"image": "demo", "pullPolicy": "PULL_POLICY_NEVER"}}});
    let web: v1::CreateServiceRequest = serde_json::from_value(web).expect("a request");
    ServicesClient::new(first.root()).create_service(web).await.expect("created");
    let reporting = agent(first.root(), 1000, 1003);
    assert_eq!(starts(&first).await, (3, HistoryGapCause::ClusterCreated));
    drop(reporting);

    let others = [first.add_manager(PASSIVE).await, first.add_manager(PASSIVE).await];
    first.stop().await;
    let _reporting = agent(others[0].root(), 1010, 1012);
    for manager in &others {
        until("it has the starts of both", async || starts(manager).await == (12, HistoryGapCause::ClusterCreated))
            .await;
    }
}

#[tokio::test]
async fn requests_are_checked() {
    let host = Host::found().await;
    for (request, code, words) in [
        (json!({"window": "86401s"}), Code::InvalidArgument, "window: must be between 10 s and 24 h"),
        (json!({"window": "-60s"}), Code::InvalidArgument, "window: must be between"),
        (json!({"service": "web", "stack": "shop"}), Code::InvalidArgument, "stack: cannot be combined"),
        (json!({"stack": "shop", "node": "a"}), Code::InvalidArgument, "node: cannot be combined"),
        (json!({"service": "web"}), Code::NotFound, "web"),
    ] {
        assert_fails(get(&host, request).await, code, words);
    }
    for (window, steps) in [("10s", 2), ("3600s", 361), ("86400s", 289)] {
        let history = get(&host, json!({"window": window})).await.expect("an empty history");
        assert_eq!(history.cpu_cores.iter().filter(|cores| cores.is_nan()).count(), steps);
    }
}
