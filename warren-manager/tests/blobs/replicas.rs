//! Copies on several managers.

use std::fs;

use tonic::codec::CompressionEncoding;

use super::{
    host::{ACTIVE, COLLECTING, FULL, PASSIVE},
    *,
};

#[tokio::test]
async fn a_push_through_a_follower_returns_only_with_a_majority() {
    let (first, blob) = (Host::found().await, large());
    let (mut second, mut third) = (first.add_manager(FULL).await, first.add_manager(FULL).await);
    assert_fails(third.send(messages(&blob, 0)).await, Code::ResourceExhausted, "not enough disk space");
    assert_fails(third.apply("web", mounting(&blob)).await, Code::ResourceExhausted, "not enough disk space");

    second.restart(PASSIVE).await;
    second.settle().await;
    assert_fails(read(second.root(), b"unknown", 0).await, Code::NotFound, "no manager has");
    third.stop().await;
    let mut client = second.blobs().send_compressed(CompressionEncoding::Gzip);
    for blob in [&blob[..], b""] {
        client.push_blob(tokio_stream::iter(messages(blob, 0))).await.expect("pushed");
        assert!(first.has(blob) && second.has(blob));
    }
    assert_fails(read(second.root(), b"unknown", 0).await, Code::Unavailable, "manager 3");
}

#[tokio::test]
async fn new_and_returning_managers_catch_up_and_damaged_copies_are_replaced() {
    let first = Host::found().await;
    first.deploy(b"old").await;
    let (second, mut third) = (first.add_manager(ACTIVE).await, first.add_manager(ACTIVE).await);
    until("new managers catch up", async || second.has(b"old") && third.has(b"old")).await;

    third.stop().await;
    first.deploy(b"new").await;
    third.damage(b"old");
    fs::write(third.partial_file(b"new"), "x").expect("written");
    third.restart(ACTIVE).await;
    until("it is whole again", async || third.has(b"old") && third.has(b"new")).await;

    first.damage(b"new");
    read(first.root(), b"new", 1).await.expect("a reader never sees the damage");
    assert!(first.has(b"new"));
}

#[tokio::test]
async fn a_manager_with_the_only_copy_hands_it_over_before_it_leaves() {
    let first = Host::found().await;
    first.deploy(b"only").await;
    let mut second = first.add_manager(FULL).await;
    let check = first.check("blobs").await;
    assert!(!check.ok && check.message.contains("manager 2") && check.message.ends_with("yet to copy 1"), "{check:?}");

    // The first attempt only transfers the leadership.
    let mut demoted = Ok(());
    until("the new leader answers", async || {
        demoted = second.cluster().update_manager(v1::UpdateManagerRequest { id: 1, voter: false }).await.map(drop);
        !demoted.as_ref().is_err_and(|status| status.code() == Code::Unavailable)
    })
    .await;
    assert_fails(demoted, Code::ResourceExhausted, "not enough disk space");

    second.restart(PASSIVE).await;
    until("it is removed", async || {
        second.cluster().remove_manager(v1::RemoveManagerRequest { id: 1, ..Default::default() }).await.is_ok()
    })
    .await;
    assert!(second.has(b"only"));
}

#[tokio::test]
async fn a_follower_collects_nothing_while_it_may_lag_behind() {
    let mut first = Host::found().await;
    first.deploy(b"old").await;
    let (mut second, mut third) = (first.add_manager(PASSIVE).await, first.add_manager(ACTIVE).await);
    first.push(b"new").await;
    first.push(b"stray").await;
    until("it has all", async || third.has(b"old") && third.has(b"new") && third.has(b"stray")).await;
    third.stop().await;
    first.apply("web", mounting(b"new")).await.expect("applied");
    tokio::join!(first.stop(), second.stop());

    third.damage(b"old");
    third.restart(COLLECTING).await;
    // Each round collects before it verifies.
    until("a round has passed", async || !third.file(b"old").exists()).await;
    assert!(third.has(b"new"));

    second.restart(PASSIVE).await;
    until("it collects", async || !third.has(b"stray")).await;
    assert!(third.has(b"new"));
}
