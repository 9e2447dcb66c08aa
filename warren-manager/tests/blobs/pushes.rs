//! Pushes to one manager, and reads from it.

use std::fs;

use tokio::sync::mpsc;
use tokio_stream::{StreamExt as _, wrappers::UnboundedReceiverStream};
use warren_proto::v1::{agent_message::Message, dispatcher_client::DispatcherClient, nodes_client::NodesClient};

use super::{
    host::{FULL, PASSIVE},
    *,
};

#[tokio::test]
async fn an_interrupted_push_resumes_after_a_restart_unless_its_bytes_are_damaged() {
    let (mut host, blob) = (Host::found().await, large());
    let damaged = &blob[1..];
    for blob in [&blob[..], damaged] {
        assert_fails(host.send(messages(blob, 0)[..2].to_vec()).await, Code::InvalidArgument, "data: ends after");
    }
    fs::write(host.partial_file(damaged), vec![0; CHUNK]).expect("written");
    host.restart(PASSIVE).await;

    assert_eq!(host.missing(&blob).await, Some(2 * CHUNK));
    assert_fails(read(host.root(), &blob, 0).await, Code::NotFound, "no manager has");
    assert_fails(host.send(messages(&blob, 2 * CHUNK + 1)).await, Code::Aborted, "earlier bytes");
    host.send(messages(&blob, 2 * CHUNK)).await.expect("resumed");
    assert_eq!(host.missing(&blob).await, None);
    for offset in [0, 7, blob.len()] {
        read(host.root(), &blob, offset).await.expect("read");
    }

    assert_fails(host.send(messages(damaged, CHUNK)).await, Code::Aborted, "earlier bytes");
    assert_eq!(host.missing(damaged).await, Some(0));
}

#[tokio::test]
async fn pushes_of_one_blob_do_not_wait_for_each_other() {
    let (host, blob) = (Host::found().await, large());
    let (sender, stalling) = mpsc::unbounded_channel();
    let mut rest = messages(&blob, 0);
    sender.send(rest.remove(0)).expect("open");
    let mut client = host.blobs();
    let stalled = tokio::spawn(async move { client.push_blob(UnboundedReceiverStream::new(stalling)).await });
    until("the first chunk is stored", async || host.missing(&blob).await == Some(CHUNK)).await;

    tokio::try_join!(host.send(messages(&blob, 0)), host.send(messages(&blob, 1000))).expect("both succeed");
    assert!(host.has(&blob));
    rest.into_iter().for_each(move |message| sender.send(message).expect("open"));
    stalled.await.expect("it ends").expect("it succeeds too");
    assert!(!host.partial_file(&blob).exists());
}

#[tokio::test]
async fn refused_pushes_store_nothing() {
    use v1::PushBlobRequest as Push;
    let mut host = Host::found().await;
    let valid = || messages(b"blob", 0).remove(0);
    for (message, code, words) in [
        (Push { digest: "sha256:../../x".to_owned(), ..valid() }, Code::InvalidArgument, "digest: must be"),
        (Push { size: u64::MAX, ..valid() }, Code::InvalidArgument, "size: must be at most 64 GiB"),
        (Push { offset: u64::MAX, ..valid() }, Code::InvalidArgument, "offset: is beyond"),
        (Push { size: 3, ..valid() }, Code::InvalidArgument, "data: exceeds"),
        (Push { size: 2 << 20, data: vec![0; 2 << 20], ..valid() }, Code::InvalidArgument, "data: must be at most"),
        (Push { data: b"blub".to_vec(), ..valid() }, Code::DataLoss, "discarded"),
    ] {
        assert_fails(host.send(vec![message]).await, code, words);
        assert_eq!(host.missing(b"blob").await, Some(0), "{words}");
    }
    host.restart(FULL).await;
    assert_fails(host.send(messages(&large(), 0)).await, Code::ResourceExhausted, "must stay free");
    assert_eq!(host.missing(&large()).await, Some(0));
}

#[tokio::test]
async fn a_deployment_needs_its_blobs_and_a_push_mends_lost_ones() {
    let host = Host::found().await;
    let dry_run = v1::ApplyRequest { dry_run: true, ..applying("web", 0, mounting(b"old")) };
    host.stacks().apply(dry_run).await.expect("a dry run needs no blob");
    assert_fails(host.apply("web", mounting(b"old")).await, Code::FailedPrecondition, r#"./site of service "web""#);
    host.deploy(b"old").await;
    host.deploy(b"new").await;
    assert_eq!(host.check("blobs").await.message, "2 of 2 are available");

    fs::remove_file(host.file(b"old")).expect("removed");
    host.damage(b"new");
    assert_eq!((host.missing(b"old").await, host.missing(b"new").await), (Some(0), Some(0)));
    let check = host.check("blobs").await;
    assert!(!check.ok && check.message.contains(&format!("./site of web needs blob {}", digest(b"new"))), "{check:?}");
    host.stacks().apply(applying("web", 1, mounting(b"new"))).await.expect("it can still be scaled");

    host.push(b"new").await;
    let check = host.check("blobs").await;
    assert!(check.ok && check.message.starts_with("1 of 2 are available, and only earlier"), "{check:?}");
}

#[tokio::test]
async fn a_node_reads_only_the_blobs_of_its_containers() {
    let host = Host::found().await;
    let ((id, node), (_, other_node)) = (host.add_node().await, host.add_node().await);
    let description = Some(v1::NodeDescription { hostname: "node".to_owned(), ..Default::default() });
    let registration = v1::RegisterNodeRequest { node_id: id.clone(), description, ..Default::default() };
    NodesClient::new(node.clone()).register_node(registration).await.expect("registered");
    let hello = v1::Hello {
        node_id: id,
        boot_id: "boot".to_owned(),
        schema: warren_manager::state::SCHEMA,
        ..Default::default()
    };
    let hello = tokio_stream::once(v1::AgentMessage { message: Some(Message::Hello(hello)) });
    let session = DispatcherClient::new(node.clone()).session(hello.chain(tokio_stream::pending())).await;
    let _session = session.expect("a session");
    host.deploy(b"old").await;
    host.push(b"new").await;
    host.stacks().apply(applying("web", 1, mounting(b"new"))).await.expect("applied");

    until("its container is assigned", async || read(node.clone(), b"new", 0).await.is_ok()).await;
    assert_fails(read(node, b"old", 0).await, Code::PermissionDenied, "no container of node");
    assert_fails(read(other_node, b"new", 0).await, Code::PermissionDenied, "no container of node");
}
