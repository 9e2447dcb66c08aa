use std::fs;

use serde_json::Value;

use super::*;

/// An unpacked archive.
struct TestLayout(tempfile::TempDir);

impl TestLayout {
    fn new() -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        fs::create_dir_all(directory.path().join("blobs/sha256")).expect("writable");
        Self(directory)
    }

    fn write(&self, path: &str, content: impl AsRef<[u8]>) {
        fs::write(self.0.path().join(path), content).expect("writable");
    }

    fn put(&self, content: &Value) -> Value {
        let text = content.to_string();
        let digest = warren_image::digest(text.as_bytes());
        self.write(&format!("blobs/{}", digest.replace(':', "/")), &text);
        json!({ "digest": digest, "size": text.len() })
    }

    fn image(&self, os: &str, architecture: &str, layer: &Value) -> Value {
        let config = self.put(&json!({ "os": os, "architecture": architecture }));
        self.put(&json!({ "config": config, "layers": [layer, layer] }))
    }

    fn index(&self, entries: &[&Value]) -> Value {
        self.put(&json!({ "manifests": entries }))
    }

    async fn plan(&self, targets: &[&Value]) -> Result<(String, Vec<Blob>), Error> {
        self.write("index.json", json!({ "manifests": targets }).to_string());
        self.content().await
    }

    async fn content(&self) -> Result<(String, Vec<Blob>), Error> {
        let images = PlannedImage::all_in(Archive::open(self.0.path())?, "web".parse().ok().as_ref()).await?;
        Ok(images[0].1.content())
    }
}

fn absent() -> Value {
    json!({ "digest": warren_image::digest(b"absent"), "size": 6 })
}

#[tokio::test]
async fn attestations_and_absent_platforms_do_not_change_the_digest() {
    let layout = TestLayout::new();
    let image = layout.image("linux", "amd64", &layout.put(&json!("layer")));
    let attestation = layout.image("unknown", "unknown", &layout.put(&json!("built at noon")));
    let without_layers = layout.image("linux", "arm64", &absent());
    let index = layout.index(&[&absent(), &attestation, &without_layers, &image]);
    for targets in [&[&image][..], &[&index], &[&attestation, &image, &index]] {
        let (digest, blobs) = layout.plan(targets).await.expect("an image");
        assert_eq!((json!(digest), blobs.len()), (image["digest"].clone(), 3));
    }
}

#[tokio::test]
async fn several_platforms_get_the_same_index_in_any_order() {
    let layout = TestLayout::new();
    let [amd, arm] = ["amd64", "aarch64"].map(|name| layout.image("linux", name, &layout.put(&json!("shared"))));
    let (digest, blobs) = layout.plan(&[&layout.index(&[&arm, &amd])]).await.expect("an image");
    assert_eq!(layout.plan(&[&amd, &arm]).await.expect("an image").0, digest);
    assert_eq!(blobs.len(), 6);
    let index = blobs[5].read(0, u64::MAX).await.expect("readable");
    assert_eq!(warren_image::digest(&index), digest);
    let second = &serde_json::from_slice::<Value>(&index).expect("JSON")["manifests"][1];
    assert_eq!((&second["digest"], &second["platform"]["architecture"]), (&arm["digest"], &json!("arm64")));
}

#[tokio::test]
async fn archives_without_one_usable_image_are_refused() {
    let layout = TestLayout::new();
    let [one, two] = [1, 2].map(|layer| layout.image("linux", "amd64", &layout.put(&json!(layer))));
    let wide = (0..8).fold(one.clone(), |inner, _| layout.index(&[&inner; 8]));
    for (targets, words) in [
        (&[&one, &two][..], "several images"),
        (&[], "holds no image"),
        (&[&layout.image("linux", "amd64", &absent())], "is missing"),
        (&[&layout.image("windows", "amd64", &one)], "for windows, not for Linux"),
        (&[&wide], "too many manifests"),
    ] {
        let why = layout.plan(targets).await.expect_err(words).to_string();
        assert!(why.contains(words), "{why}");
    }
}

#[tokio::test]
async fn only_compressed_layers_of_a_docker_archive_are_read_for_their_digests() {
    let layout = TestLayout::new();
    let (declared, compressed) = (warren_image::digest(b"declared"), b"\x1f\x8b...");
    layout.write("plain", tar::Header::new_ustar().as_bytes());
    layout.write("compressed", compressed);
    layout.write("config", json!({ "rootfs": { "diff_ids": [declared, declared] } }).to_string());
    layout.write("manifest.json", json!([{ "Config": "config", "Layers": ["plain", "compressed"] }]).to_string());
    let (_, blobs) = layout.content().await.expect("an image");
    assert_eq!([&blobs[0].digest, &blobs[1].digest], [&declared, &warren_image::digest(compressed)]);
}
