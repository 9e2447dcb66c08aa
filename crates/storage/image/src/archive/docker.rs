//! Docker's archive format, as `docker save` before version 25, Podman, skopeo, Jib and kaniko write it:
//! `manifest.json` lists the files of each image, without digests.

use serde::Deserialize;
use serde_json::{Value, json};

use super::{NAME, blob_path, files::Files};
use crate::{ANY_LAYER, Error, Member, digest_of, json::parse};

const MANIFEST: &str = "application/vnd.docker.distribution.manifest.v2+json";
const CONFIGURATION: &str = "application/vnd.docker.container.image.v1+json";

#[derive(Deserialize)]
struct SavedImage {
    config: String,
    #[serde(default, rename = "repotags")]
    names: Vec<String>,
    #[serde(default)]
    layers: Vec<String>,
}

/// Adds the files of an OCI image layout with the same images. The same archive gives the same digests on every node.
pub(super) fn add_layout(archive: &mut Files) -> Result<(), Error> {
    let images: Vec<SavedImage> = parse(&archive.read("manifest.json")?)
        .map_err(|why| archive.bad(format!("its manifest.json cannot be read: {why}")))?;
    let mut manifests = Vec::new();
    for image in images {
        let config = add_blob(archive.member(&image.config)?, None, CONFIGURATION, archive)?;
        let configuration: Value = parse(&archive.read(&image.config)?).unwrap_or_default();
        let mut layers = Vec::new();
        for (i, layer) in image.layers.iter().enumerate() {
            let layer = archive.member(layer)?;
            // The configuration has the digests of the uncompressed layers, which therefore need not be read.
            let diff_id = configuration["rootfs"]["diff_ids"][i].as_str().filter(|id| id.starts_with("sha256:"));
            let digest = diff_id.filter(|_| layer.is_tar());
            layers.push(add_blob(layer, digest, ANY_LAYER, archive)?);
        }
        let manifest = json!({ "schemaVersion": 2, "mediaType": MANIFEST, "config": config, "layers": layers });
        let mut entry = add_blob(generated(&manifest), None, MANIFEST, archive)?;
        if image.names.is_empty() {
            manifests.push(entry.clone());
        }
        for name in image.names {
            entry["annotations"] = json!({ NAME: name });
            manifests.push(entry.clone());
        }
    }
    archive.insert("index.json", generated(&json!({ "schemaVersion": 2, "manifests": manifests })));
    Ok(())
}

fn generated(document: &Value) -> Member {
    document.to_string().into_bytes().into()
}

/// Adds a file under its digest, which is computed unless it is known, and returns its descriptor.
fn add_blob(member: Member, digest: Option<&str>, media_type: &str, archive: &mut Files) -> Result<Value, Error> {
    let digest = match digest {
        Some(digest) => digest.to_owned(),
        None => digest_of(member.clone()).map_err(|error| archive.bad(error))?,
    };
    let size = member.size();
    archive.insert(&blob_path(&digest), member);
    Ok(json!({ "mediaType": media_type, "digest": digest, "size": size }))
}
