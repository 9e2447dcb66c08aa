use std::{
    fs::{self, File},
    io::{self, Read},
    path::{Path, PathBuf},
};

use flate2::{Compression, write::GzEncoder};
use serde_json::{Value, json};

use crate::{World, find};

/// An OCI image layout in a directory: the demo image, to which layers can be added.
#[derive(Clone, Debug)]
pub struct ImageLayout {
    directory: PathBuf,
    manifest: Value,
    /// The image's configuration.
    pub config: Value,
}

impl ImageLayout {
    /// Unpacks the demo image in the world's directory.
    #[must_use]
    pub fn new(world: &World) -> Self {
        let (directory, archive) = (world.path("layout"), world.path("demo.tar"));
        warren_demo_image::write(&find("busybox"), &archive).expect("an archive");
        tar::Archive::new(File::open(archive).expect("readable")).unpack(&directory).expect("writable");
        let read = |path: PathBuf| serde_json::from_slice::<Value>(&fs::read(path).expect("readable")).expect("JSON");
        let manifest = read(blob_path(&directory, &read(directory.join("index.json"))["manifests"][0]));
        Self { config: read(blob_path(&directory, &manifest["config"])), manifest, directory }
    }

    /// Returns the image with one more layer: a file of `size` random bytes, in gzip's format.
    #[must_use]
    pub fn with_file(&self, name: &str, size: u64) -> Self {
        let plain = self.directory.join("layer.tar");
        let mut header = tar::Header::new_gnu();
        header.set_size(size);
        header.set_mode(0o644);
        let mut tar = tar::Builder::new(File::create(&plain).expect("writable"));
        tar.append_data(&mut header, name, File::open("/dev/urandom").expect("readable").take(size)).expect("writable");
        tar.finish().expect("writable");
        let layer = self.put("layer.v1.tar+gzip", |path| {
            let mut gzip = GzEncoder::new(File::create(path)?, Compression::none());
            io::copy(&mut File::open(&plain)?, &mut gzip)?;
            gzip.try_finish()
        });
        let mut image = self.clone();
        image.manifest["layers"].as_array_mut().expect("a list").push(layer);
        image.config["rootfs"]["diff_ids"].as_array_mut().expect("a list").push(digest(&plain).into());
        fs::remove_file(plain).expect("writable");
        image
    }

    /// Path of the last layer.
    #[must_use]
    pub fn top_layer(&self) -> PathBuf {
        let layers = self.manifest["layers"].as_array().expect("a list");
        blob_path(&self.directory, layers.last().expect("a layer"))
    }

    /// Makes this the only image of the directory, and returns the directory's path.
    #[must_use]
    pub fn save(&self, name: &str) -> String {
        let mut manifest = self.manifest.clone();
        manifest["config"] = self.put("config.v1+json", |path| fs::write(path, self.config.to_string()));
        let mut entry = self.put("manifest.v1+json", |path| fs::write(path, manifest.to_string()));
        entry["annotations"] = json!({ "io.containerd.image.name": name });
        let index = json!({ "schemaVersion": 2, "manifests": [entry] });
        fs::write(self.directory.join("index.json"), index.to_string()).expect("writable");
        self.directory.display().to_string()
    }

    fn put(&self, kind: &str, write: impl FnOnce(&Path) -> io::Result<()>) -> Value {
        let path = self.directory.join("blob");
        write(&path).expect("writable");
        let (media_type, size) = (format!("application/vnd.oci.image.{kind}"), path.metadata().expect("a file").len());
        let entry = json!({ "mediaType": media_type, "digest": digest(&path), "size": size });
        fs::rename(path, blob_path(&self.directory, &entry)).expect("writable");
        entry
    }
}

fn digest(path: &Path) -> String {
    File::open(path).and_then(warren_image::digest_of).expect("readable")
}

fn blob_path(directory: &Path, entry: &Value) -> PathBuf {
    directory.join("blobs").join(entry["digest"].as_str().expect("a digest").replace(':', "/"))
}
