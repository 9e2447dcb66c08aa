//! Streams, which are fed by other tasks than that of their request. The tests play the agent.

use futures::StreamExt as _;
use tokio_stream::{iter, pending};
use tonic::{Streaming, transport::Channel};
use warren_proto::v1::{
    containers_client::ContainersClient, dispatcher_client::DispatcherClient, events_client::EventsClient,
    manager_message::Message, nodes_client::NodesClient, stats_client::StatsClient,
};

use super::{methods::fill, *};

fn message<T: serde::de::DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).expect("a message")
}

async fn next<T>(stream: &mut Streaming<T>) -> T {
    let next = tokio::time::timeout(std::time::Duration::from_secs(60), stream.message());
    next.await.expect("in time").expect("no error").expect("a message")
}

async fn connect_node(host: &Host) -> (DispatcherClient<Channel>, Streaming<v1::ManagerMessage>) {
    let (id, node) = host.add_node().await;
    let registration: v1::RegisterNodeRequest = message(json!({"nodeId": id, "description": {"hostname": "node"}}));
    NodesClient::new(node.clone()).register_node(registration).await.expect("registered");
    let hello: v1::AgentMessage =
        message(json!({"hello": {"nodeId": id, "bootId": "boot", "schema": warren_manager::state::SCHEMA}}));
    let mut agent = DispatcherClient::new(node);
    let session = agent.session(iter([hello]).chain(pending())).await.expect("a session").into_inner();
    (agent, session)
}

#[tokio::test]
async fn followed_streams_skip_other_stacks() {
    let Cluster { admin, deployer, .. } = &Cluster::start().await;
    let request = v1::StreamEventsRequest { follow: true, ..Default::default() };
    let mut events = EventsClient::new(deployer.0.clone()).stream_events(request).await.expect("events");
    let request = v1::WatchContainersRequest { all_stacks: true, ..Default::default() };
    let mut containers = ContainersClient::new(deployer.0.clone()).watch_containers(request).await.expect("a watch");
    fill(admin, "rival").await;
    fill(admin, "shop").await;
    assert_eq!(json!(next(events.get_mut()).await)["event"]["stack"], "shop");
    assert_eq!(json!(next(containers.get_mut()).await)["changed"]["stack"], "shop");
}

#[tokio::test]
async fn nodes_deliver_nothing_of_other_stacks() {
    let Cluster { host, admin, deployer, .. } = &Cluster::start().await;
    let (own, foreign) = (fill(admin, "shop").await, fill(admin, "rival").await);
    let (mut agent, mut session) = connect_node(host).await;
    let mut volumes = Vec::new();
    for stack in ["shop", "rival"] {
        let created = admin.get("CreateVolume", json!({"name": "placed", "stack": stack, "node": "node"})).await;
        volumes.push(created["volume"]["id"].as_str().expect("an id").to_owned());
    }
    volumes.push(own["data"].as_str().expect("the id of a volume that is not on this node").to_owned());
    volumes.push("unclaimed".to_owned());
    let request = v1::StreamStatsRequest { all_stacks: true, measure_volumes: true, ..Default::default() };
    let mut stats = StatsClient::new(deployer.0.clone()).stream_stats(request).await.expect("a stream");
    let id = loop {
        if let Some(Message::Stats(request)) = next(&mut session).await.message {
            break request.id;
        }
    };
    let labels = [
        json!({"stack": "shop", "service": "web"}),
        json!({"reason": "of the node"}),
        json!({"stack": "rival", "service": "web"}),
        json!({"service": "rival/web"}),
        json!({"service": "web"}),
    ];
    let series = labels.map(|labels| json!({"labels": labels}));
    let containers = [&foreign, &own].map(|ids| json!({"containerId": ids["web-1"]}));
    let sizes: Value = volumes.iter().map(|id| (id.as_str(), json!("4096"))).collect();
    let node = json!({"series": series, "volumeBytes": sizes});
    let parts = [json!({"id": id}), json!({"stats": {"node": node, "containers": containers}})];
    agent.upload_stats(iter(parts.map(message::<v1::UploadStatsRequest>))).await.expect("uploaded");
    let seen = next(stats.get_mut()).await;
    let node = seen.node.expect("a node");
    assert_eq!(json!(node.series), json!(series[..2]));
    assert_eq!(Vec::from_iter(node.volume_bytes.keys()), [&volumes[0]]);
    assert_eq!(Vec::from_iter(seen.containers.iter().map(|it| &it.stack)), ["shop"]);

    // The node would have the logs of any id. This one does not answer, so asking it ends with another error.
    let logs = deployer.call("StreamLogs", json!({"container": foreign["web-1"]})).await;
    assert_fails(logs, Code::NotFound, "there is no container");
}
