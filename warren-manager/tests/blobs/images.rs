//! Names of images, the services that use them, and how long their blobs stay.

use warren_proto::v1::{object::Spec, services_client::ServicesClient};

use super::{host::COLLECTING, *};

impl Host {
    /// Pushes a document, and returns a reference to it.
    async fn document(&self, document: Value) -> Value {
        let bytes = document.to_string().into_bytes();
        self.push(&bytes).await;
        entry(&bytes)
    }

    async fn manifest(&self, architecture: &str, layers: &[Value]) -> Value {
        let declared = json!({"Volumes": {"/data": {}}, "ExposedPorts": {"80/tcp": {}, "53/udp": {}}});
        let config = self.document(json!({"os": "linux", "architecture": architecture, "config": declared})).await;
        self.document(json!({"schemaVersion": 2, "config": config, "layers": layers})).await
    }

    /// Names an image. A name that ends with `@` gets the digest.
    async fn put(&self, name: &str, root: &Value) -> Result<v1::PushedImage, Status> {
        let digest = root["digest"].as_str().expect("a digest").to_owned();
        let name = if name.ends_with('@') { format!("{name}{digest}") } else { name.to_owned() };
        Ok(self.images().put_image(v1::PutImageRequest { name, digest }).await?.into_inner().image.expect("an image"))
    }

    /// Pushes an image with the layer `base` and this one.
    async fn push_image(&self, name: &str, layer: &[u8]) -> v1::PushedImage {
        self.push(b"base").await;
        self.push(layer).await;
        self.put(name, &self.manifest("amd64", &[entry(b"base"), entry(layer)]).await).await.expect("named")
    }

    async fn delete(&self, name: &str) -> Result<(), Status> {
        let request = v1::DeleteImageRequest { name: name.to_owned(), ..Default::default() };
        self.images().delete_image(request).await.map(drop)
    }

    async fn list(&self) -> Vec<v1::PushedImage> {
        self.images().list_images(v1::ListImagesRequest::default()).await.expect("listed").into_inner().images
    }

    /// Returns the digest of the service `web`, and whether it was pushed.
    async fn pinned(&self) -> (String, bool) {
        let request = v1::GetServiceRequest { service: "web".to_owned(), ..Default::default() };
        let service =
            ServicesClient::new(self.root()).get_service(request).await.expect("it exists").into_inner().service;
        service.and_then(|it| it.spec?.container).map(|it| (it.image_digest, it.image_pushed)).expect("a spec")
    }
}

fn entry(blob: &[u8]) -> Value {
    json!({"digest": digest(blob), "size": blob.len()})
}

#[tokio::test]
async fn only_a_complete_image_gets_a_name() {
    let host = Host::found().await;
    let manifests = [host.manifest("arm64", &[entry(b"layer")]).await, host.manifest("amd64", &[]).await];
    let index = host.document(json!({"schemaVersion": 2, "manifests": manifests})).await;
    assert_fails(host.put("app", &index).await, Code::FailedPrecondition, &digest(b"layer"));
    host.push(b"layer").await;
    let wrong_size = host.manifest("amd64", &[json!({"digest": digest(b"layer"), "size": 1})]).await;
    for (root, words) in [
        (wrong_size, "stated size"),
        (entry(b"layer"), "manifest cannot be read"),
        (host.document(json!({"manifests": []})).await, "no manifest for Linux"),
        (host.document(json!({"manifests": vec![&index; 30]})).await, "more than 64 manifests"),
    ] {
        assert_fails(host.put("app", &root).await, Code::InvalidArgument, words);
    }
    assert_fails(host.put(&format!("app@{}", digest(b"")), &index).await, Code::InvalidArgument, "another digest");
    assert!(host.list().await.is_empty());

    let image = host.put("localhost/app", &index).await.expect("named");
    assert_eq!((&*image.name, &*image.architectures.join(" ")), ("localhost/app:latest", "amd64 arm64"));
    let request = v1::InspectImageRequest { name: "localhost/app".to_owned(), ..Default::default() };
    let found = host.images().inspect_image(request).await.expect("inspected").into_inner();
    assert_eq!((found.digest, found.pushed), (image.digest, true));
    assert_eq!((found.volumes, found.tcp_ports), (vec!["/data".to_owned()], vec![80]));

    host.delete("localhost/app").await.expect("deleted");
    assert_fails(host.delete("localhost/app").await, Code::NotFound, "no pushed image");
}

#[tokio::test]
async fn a_service_keeps_its_pushed_image_until_the_tag_is_resolved_again() {
    let host = Host::found().await;
    let first = (host.push_image("app", b"one").await.digest, true);
    host.apply("web", json!({"image": "other", "imageDigest": first.0, "imagePushed": true})).await.expect("applied");
    assert_eq!(host.pinned().await, (String::new(), false), "the client is not trusted");
    host.apply("web", json!({"image": "app"})).await.expect("applied");
    let second = (host.push_image("app", b"two").await.digest, true);
    host.apply("web", json!({"image": "app"})).await.expect("applied");
    assert_eq!(host.pinned().await, first);

    let resolving =
        v1::ApplyRequest { resolve_images: vec!["web".to_owned()], ..applying("web", 0, json!({"image": "app"})) };
    host.stacks().apply(resolving.clone()).await.expect("applied");
    assert_eq!(host.pinned().await, second);
    host.delete("app").await.expect("deleted");
    host.stacks().apply(resolving).await.expect("applied");
    assert_eq!(host.pinned().await, second);

    let rollback = v1::RollbackStackRequest { revision: 2, ..Default::default() };
    host.stacks().rollback_stack(rollback).await.expect("rolled back");
    assert_eq!(host.pinned().await, first);
    let exported = host.stacks().export_stack(v1::ExportStackRequest::default()).await.expect("exported").into_inner();
    let Some(Spec::Service(spec)) = &exported.objects[0].spec else { panic!("{exported:?}") };
    assert!(spec.container.as_ref().is_some_and(|it| !it.image_pushed && it.image_digest.is_empty()));
}

#[tokio::test]
async fn a_blob_lives_while_a_tag_or_a_kept_revision_refers_to_it() {
    let mut host = Host::found().await;
    host.push_image("app", b"overwritten").await;
    host.push_image("app", b"tagged").await;
    host.push_image("built@", b"unused").await;
    // The next apply prunes this service, so only the stack's history has it.
    let built = host.push_image("built@", b"pruned").await;
    host.apply("worker", json!({"image": built.name})).await.expect("applied");
    host.deploy(b"earlier").await;
    host.deploy(b"current").await;
    host.push(b"stray").await;
    let abandoned = large();
    host.send(messages(&abandoned, 0)[..1].to_vec()).await.expect_err("incomplete");

    host.restart(COLLECTING).await;
    let stored = || {
        let all = ["base", "overwritten", "tagged", "unused", "pruned", "earlier", "current", "stray"];
        Vec::from_iter(all.into_iter().filter(|blob| host.has(blob.as_bytes())))
    };
    let partial = host.partial_file(&abandoned);
    until("garbage is deleted", async || stored().len() <= 5 && !partial.exists()).await;
    assert_eq!(stored(), ["base", "tagged", "pruned", "earlier", "current"]);
    assert_eq!(host.list().await.len(), 2);
    assert_eq!(host.missing(b"stray").await, Some(0));

    let deletion = v1::DeleteStackRequest { stack: "default".to_owned(), ..Default::default() };
    host.stacks().delete_stack(deletion).await.expect("deleted");
    until("only the tag's blobs stay", async || stored() == ["base", "tagged"]).await;
    host.delete("app").await.expect("deleted");
    until("nothing stays", async || stored().is_empty()).await;
}
