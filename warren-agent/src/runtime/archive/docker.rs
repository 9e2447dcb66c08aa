//! Docker's archive format, as `docker save` before version 25, Podman, skopeo, Jib and kaniko write it:
//! `manifest.json` lists the files of each image, without digests.

use std::io;

use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::{
    NAME, blob_path,
    files::{Archive, Member},
};
use crate::runtime::{Error, json::parse, manifest::ANY_LAYER};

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
pub(super) fn add_layout(archive: &mut Archive) -> Result<(), Error> {
    let images: Vec<SavedImage> = parse(&archive.read("manifest.json")?)
        .map_err(|why| archive.bad(format!("its manifest.json cannot be read: {why}")))?;
    let mut manifests = Vec::new();
    for image in images {
        let mut add_file = |name: &str, media_type: &str| add_blob(archive.member(name)?, media_type, archive);
        let config = add_file(&image.config, CONFIGURATION)?;
        let layers = image.layers.iter().map(|layer| add_file(layer, ANY_LAYER)).collect::<Result<Vec<_>, _>>()?;
        let manifest = json!({ "schemaVersion": 2, "mediaType": MANIFEST, "config": config, "layers": layers });
        let mut entry = add_blob(generated(&manifest), MANIFEST, archive)?;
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
    Member::Generated(io::Cursor::new(document.to_string().into_bytes()))
}

/// Adds a file under its digest, and returns its descriptor.
fn add_blob(member: Member, media_type: &str, archive: &mut Archive) -> Result<Value, Error> {
    let mut hasher = Sha256::new();
    let size = io::copy(&mut member.clone(), &mut hasher).map_err(|error| archive.bad(error))?;
    let digest = format!("sha256:{:x}", hasher.finalize());
    archive.insert(&blob_path(&digest), member);
    Ok(json!({ "mediaType": media_type, "digest": digest, "size": size }))
}
