//! Tests the gRPC services `Blobs` and `Images`, on managers with real disks and connections.

pub(crate) mod host;
mod images;
mod pushes;
mod replicas;
mod rollbacks;

use std::time::Duration;

use futures::TryStreamExt as _;
use serde_json::{Value, json};
use tonic::{Code, Status, transport::Channel};
use warren_image::digest;
use warren_proto::v1::{self, blobs_client::BlobsClient, images_client::ImagesClient, stacks_client::StacksClient};

use host::Host;

const CHUNK: usize = 256 << 10;

impl Host {
    fn blobs(&self) -> BlobsClient<Channel> {
        BlobsClient::new(self.root())
    }

    fn images(&self) -> ImagesClient<Channel> {
        ImagesClient::new(self.root())
    }

    fn stacks(&self) -> StacksClient<Channel> {
        StacksClient::new(self.root())
    }

    async fn send(&self, messages: Vec<v1::PushBlobRequest>) -> Result<(), Status> {
        self.blobs().push_blob(tokio_stream::iter(messages)).await.map(drop)
    }

    async fn push(&self, blob: &[u8]) {
        self.send(messages(blob, 0)).await.expect("pushed");
    }

    /// Returns the offset from which a blob must be pushed, if it must.
    async fn missing(&self, blob: &[u8]) -> Option<usize> {
        let checked = self.blobs().check_blobs(v1::CheckBlobsRequest { digests: vec![digest(blob)] }).await;
        checked.expect("checked").into_inner().missing.pop().map(|missing| missing.offset as usize)
    }

    /// Applies the stack `default` with only this service.
    async fn apply(&self, name: &str, container: Value) -> Result<(), Status> {
        self.stacks().apply(applying(name, 0, container)).await.map(drop)
    }

    /// Pushes a blob, and makes the service `web` mount it.
    async fn deploy(&self, blob: &[u8]) {
        self.push(blob).await;
        self.apply("web", mounting(blob)).await.expect("applied");
    }
}

/// Returns content that exceeds the flow control windows, and whose chunks differ.
fn large() -> Vec<u8> {
    Vec::from_iter(0..251).repeat(24_000)
}

fn messages(blob: &[u8], offset: usize) -> Vec<v1::PushBlobRequest> {
    let mut chunks = blob[offset..].chunks(CHUNK).map(<[u8]>::to_vec);
    let data = chunks.next().unwrap_or_default();
    let first = v1::PushBlobRequest { digest: digest(blob), size: blob.len() as u64, offset: offset as u64, data };
    [first].into_iter().chain(chunks.map(|data| v1::PushBlobRequest { data, ..Default::default() })).collect()
}

/// Reads a blob, and checks its content.
async fn read(from: Channel, blob: &[u8], offset: usize) -> Result<(), Status> {
    let request = v1::ReadBlobRequest { digest: digest(blob), offset: offset as u64 };
    let chunks = BlobsClient::new(from).read_blob(request).await?.into_inner();
    let chunks: Vec<_> = chunks.map_ok(|chunk| chunk.data).try_collect().await?;
    assert!(chunks.concat() == blob[offset..], "the content differs");
    Ok(())
}

fn mounting(blob: &[u8]) -> Value {
    let mount = json!({"type": "MOUNT_TYPE_FILES", "source": "./site", "target": "/site", "digest": digest(blob)});
    json!({"image": "demo", "mounts": [mount]})
}

/// Returns the request for a stack with one service, for which no registry is asked.
fn applying(name: &str, replicas: u32, mut container: Value) -> v1::ApplyRequest {
    container["pullPolicy"] = json!("PULL_POLICY_NEVER");
    let service = json!({"name": name, "replicated": {"replicas": replicas}, "container": container});
    serde_json::from_value(json!({"objects": [{"service": service}], "prune": true})).expect("a request")
}

#[track_caller]
pub(crate) fn assert_fails<T: std::fmt::Debug>(outcome: Result<T, Status>, code: Code, words: &str) {
    let status = outcome.expect_err(words);
    assert!(status.code() == code && status.message().contains(words), "{status}");
}

pub(crate) async fn until(what: &str, mut check: impl AsyncFnMut() -> bool) {
    let met = async {
        while !check().await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), met).await.expect(what);
}
