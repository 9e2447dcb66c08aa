//! Selects the manifest of an image for this machine's platform. Images come from many builders: indexes may be nested,
//! list entries that are not images, omit platforms, or have the wrong media type.

use std::collections::HashMap;

use bytes::Bytes;
use containerd_client::types::Descriptor;
use serde::{Deserialize, de::DeserializeOwned};
use warren_image::{ANY_LAYER, Manifest, fallback_architecture};
pub(super) use warren_image::{Document, Entry, MAX_DOCUMENT};

use super::{Error, defaults::ImageDefaults, json};

/// Maximum number of documents that are read to find an image, and maximum depth of nested indexes. Builders nest once.
const MAX_DOCUMENTS: usize = 64;
const MAX_DEPTH: usize = 4;

/// Returns a reference as containerd takes it.
pub(super) fn descriptor(entry: &Entry) -> Descriptor {
    Descriptor {
        media_type: entry.media_type.clone(),
        digest: entry.digest.clone(),
        size: i64::try_from(entry.size).unwrap_or(i64::MAX),
        ..Default::default()
    }
}

/// Returns the descriptor with which a layer is unpacked. As with Docker, it may be compressed without saying so.
pub(super) fn layer_descriptor(layer: &Entry) -> Descriptor {
    match layer.media_type.as_str() {
        "" | "application/vnd.oci.image.layer.v1.tar" => {
            Descriptor { media_type: ANY_LAYER.to_owned(), ..descriptor(layer) }
        }
        _ => descriptor(layer),
    }
}

/// Returns the name of a label that protects a blob to which a document refers from garbage collection.
pub(super) fn label(kind: &str) -> String {
    format!("containerd.io/gc.ref.content.{kind}")
}

pub(super) fn labels(manifest: &Manifest) -> HashMap<String, String> {
    let layers = manifest.layers.iter().enumerate().map(|(i, layer)| (label(&format!("l.{i}")), layer.digest.clone()));
    layers.chain([(label("config"), manifest.config.digest.clone())]).collect()
}

/// The fields of an image's configuration that are needed here.
#[derive(Debug, Deserialize)]
pub(super) struct Configuration {
    #[serde(default)]
    architecture: Option<String>,
    #[serde(default)]
    os: Option<String>,
    #[serde(default)]
    pub(super) config: ImageDefaults,
    #[serde(default)]
    rootfs: Option<Rootfs>,
}

#[derive(Debug, Deserialize)]
struct Rootfs {
    diff_ids: Option<Vec<String>>,
}

impl Configuration {
    /// Returns the digests of the unpacked layers, and removes them from the configuration.
    pub(super) fn diff_ids(&mut self) -> Vec<String> {
        self.rootfs.take().and_then(|rootfs| rootfs.diff_ids).unwrap_or_default()
    }

    /// Checks that the image is for this machine's platform. A missing value matches every platform.
    fn check(&self) -> Result<(), String> {
        let non_empty = |word: &Option<String>| word.as_deref().map(str::to_lowercase).filter(|word| !word.is_empty());
        let (os, architecture) = (non_empty(&self.os), non_empty(&self.architecture));
        let machine = machine();
        let runs = |own: &String| {
            [Some(machine), fallback_architecture(machine)].contains(&Some(warren_spec::architecture(own)))
        };
        if os.as_ref().is_none_or(|os| os == "linux") && architecture.as_ref().is_none_or(runs) {
            return Ok(());
        }
        let or_blank = |word: Option<String>| word.unwrap_or_else(|| "any".to_owned());
        Err(format!("it is for {}/{}, this node is linux/{machine}", or_blank(os), or_blank(architecture)))
    }
}

/// This machine's architecture as images name it.
fn machine() -> &'static str {
    warren_spec::architecture(std::env::consts::ARCH)
}

/// Returns how well an entry of an index matches this machine: lower is better, `None` is no match.
fn fit(entry: &Entry, machine: &str) -> Option<u32> {
    let Some(platform) = &entry.platform else { return Some(100) };
    let (os, architecture) = (platform.os.to_lowercase(), platform.architecture.to_lowercase());
    let (os, architecture) = (os.as_str(), warren_spec::architecture(&architecture));
    if !["", "linux"].contains(&os) {
        return None;
    }
    if architecture.is_empty() || (os.is_empty() && architecture == machine) {
        return Some(100);
    }
    if architecture != machine {
        // An image for the fallback architecture: this machine runs all of its variants, so the newest and fastest
        // comes first.
        let variant = platform.variant.as_deref().unwrap_or_default().trim_start_matches('v').parse::<u32>();
        return (Some(architecture) == fallback_architecture(machine)).then(|| 200 - variant.unwrap_or(0).min(50));
    }
    // The variant that every such machine runs comes first.
    Some(match platform.variant.as_deref() {
        None | Some("" | "v1" | "v8") => 0,
        Some(other) => 1 + other.trim_start_matches('v').parse::<u32>().unwrap_or(50).min(50),
    })
}

/// Returns the entries that may match this machine with their positions in the index, the best first.
fn fitting(entries: Vec<Entry>, machine: &str) -> Vec<(usize, Entry)> {
    let fits = |(i, entry): (usize, Entry)| fit(&entry, machine).map(|fit| (fit, i, entry));
    let mut fitting: Vec<_> = entries.into_iter().enumerate().filter_map(fits).collect();
    fitting.sort_by_key(|(fit, i, _)| (*fit, *i));
    fitting.into_iter().take(MAX_DOCUMENTS).map(|(_, i, entry)| (i, entry)).collect()
}

fn platforms(entries: &[Entry]) -> String {
    let named = entries.iter().filter_map(|entry| entry.platform.as_ref()).filter(|platform| platform.os != "unknown");
    let mut named: Vec<_> = named.map(|platform| format!("{}/{}", platform.os, platform.architecture)).collect();
    named.dedup();
    if named.is_empty() { String::new() } else { format!(", only for {}", named.join(", ")) }
}

/// Where an image's documents are read from: a registry, containerd, or an archive.
pub(super) trait Source {
    /// Reads an index or manifest. Returns `None` if it does not exist.
    async fn manifest(&self, entry: &Entry) -> Result<Option<Bytes>, Error>;
    /// Reads a configuration. Returns `None` if it does not exist.
    async fn configuration(&self, entry: &Entry) -> Result<Option<Bytes>, Error>;
}

/// A document on the path from an image's target to its manifest.
#[derive(Clone, Debug)]
pub(super) struct VisitedDocument {
    pub(super) entry: Entry,
    pub(super) bytes: Bytes,
    pub(super) labels: HashMap<String, String>,
}

/// The manifest for this machine's platform.
#[derive(Debug)]
pub(super) struct Chosen {
    /// The documents from the image's target to the manifest, including both.
    pub(super) path: Vec<VisitedDocument>,
    pub(super) manifest: Manifest,
    pub(super) configuration: Configuration,
}

/// Finds the manifest for this machine's platform, starting from an image's target.
///
/// # Errors
///
/// If there is none, with the first reason, or if the source fails.
pub(super) async fn choose(source: &impl Source, image: &str, target: Entry) -> Result<Chosen, Error> {
    let mut todo = vec![(target, Vec::<VisitedDocument>::new())];
    let mut reasons = Vec::new();
    for _ in 0..MAX_DOCUMENTS {
        let Some((entry, path)) = todo.pop() else { break };
        if entry.size > MAX_DOCUMENT {
            reasons.push(format!("{} is larger than {MAX_DOCUMENT} bytes", entry.digest));
            continue;
        }
        let Some(bytes) = source.manifest(&entry).await? else {
            reasons.push(format!("{} is missing", entry.digest));
            continue;
        };
        match Document::parse(&bytes) {
            Err(why) => reasons.push(why),
            Ok(Document::Index(_)) if path.len() >= MAX_DEPTH => {
                reasons.push("its indexes are nested too deep".to_owned());
            }
            Ok(Document::Index(entries)) => {
                let nothing = format!("it has no image for linux/{}{}", machine(), platforms(&entries));
                let fitting = fitting(entries, machine());
                if fitting.is_empty() {
                    reasons.push(nothing);
                }
                for (i, child) in fitting.into_iter().rev() {
                    let labels = HashMap::from([(label(&format!("m.{i}")), child.digest.clone())]);
                    let passed = VisitedDocument { entry: entry.clone(), bytes: bytes.clone(), labels };
                    todo.push((child, path.iter().cloned().chain([passed]).collect()));
                }
            }
            Ok(Document::Manifest(manifest)) => match image_of(source, &manifest).await? {
                Ok(configuration) => {
                    let passed = VisitedDocument { entry, bytes, labels: labels(&manifest) };
                    let path = path.into_iter().chain([passed]).collect();
                    return Ok(Chosen { path, manifest, configuration });
                }
                Err(why) => reasons.push(why),
            },
        }
    }
    let why = reasons.into_iter().next().unwrap_or_else(|| "it lists too many manifests".to_owned());
    Err(Error::bad_image(image, why))
}

/// Reads the configuration of a manifest. The inner error is the reason why it is not an image for this machine's
/// platform.
async fn image_of(source: &impl Source, manifest: &Manifest) -> Result<Result<Configuration, String>, Error> {
    if !manifest.is_image() {
        let kind = &manifest.config.media_type;
        return Ok(Err(format!("it is an artifact with a config of type {kind}, not an image")));
    }
    if manifest.config.size > MAX_DOCUMENT {
        return Ok(Err(format!("its configuration is larger than {MAX_DOCUMENT} bytes")));
    }
    let Some(bytes) = source.configuration(&manifest.config).await? else {
        return Ok(Err(format!("{} is missing", manifest.config.digest)));
    };
    let configuration = parse_json::<Configuration>(&manifest.config.digest, &bytes);
    Ok(configuration.and_then(|configuration| configuration.check().map(|()| configuration)))
}

fn parse_json<T: DeserializeOwned>(digest: &str, bytes: &[u8]) -> Result<T, String> {
    json::parse(bytes).map_err(|why| format!("{digest}: {why}"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use sha2::{Digest as _, Sha256};

    use super::*;

    const CONFIGURATION: &str = "application/vnd.oci.image.config.v1+json";

    #[derive(Default)]
    struct Blobs(HashMap<String, Bytes>);

    impl Source for Blobs {
        async fn manifest(&self, entry: &Entry) -> Result<Option<Bytes>, Error> {
            Ok(self.0.get(&entry.digest).cloned())
        }

        async fn configuration(&self, entry: &Entry) -> Result<Option<Bytes>, Error> {
            self.manifest(entry).await
        }
    }

    impl Blobs {
        fn put(&mut self, document: &Value) -> Value {
            let bytes = document.to_string().into_bytes();
            let hex: String = Sha256::digest(&bytes).iter().map(|byte| format!("{byte:02x}")).collect();
            let (digest, size) = (format!("sha256:{hex}"), bytes.len());
            self.0.insert(digest.clone(), bytes.into());
            json!({ "digest": digest, "size": size })
        }

        fn image(&mut self, config: &Value) -> Value {
            let mut config = self.put(config);
            config["mediaType"] = json!(CONFIGURATION);
            self.put(&json!({ "schemaVersion": 2, "config": config, "layers": [] }))
        }

        fn index(&mut self, entries: &[&Value]) -> Value {
            self.put(&json!({ "schemaVersion": 2, "manifests": entries }))
        }

        async fn chosen(&self, target: &Value) -> Result<String, String> {
            let target = serde_json::from_value(target.clone()).expect("an entry");
            let chosen = choose(self, "x", target).await.map_err(|error| error.to_string())?;
            Ok(chosen.path.last().expect("a manifest").entry.digest.clone())
        }
    }

    fn with(entry: &Value, os: &str, architecture: &str, variant: Option<&str>) -> Value {
        let mut entry = entry.clone();
        entry["platform"] = json!({ "os": os, "architecture": architecture, "variant": variant });
        entry
    }

    #[test]
    fn arbitrary_input_is_parsed_or_rejected() {
        let digest = format!("sha256:{}", "0".repeat(64));
        let entry = json!({ "mediaType": "x", "digest": digest, "size": 3, "platform": { "os": "linux" } });
        let manifest = json!({ "schemaVersion": 2, "config": entry, "layers": [entry, entry] }).to_string();
        let index = json!({ "schemaVersion": 2, "manifests": [entry, entry], "annotations": { "a": "b" } }).to_string();
        let configuration = json!({
            "architecture": "amd64", "os": "linux", "rootfs": { "type": "layers", "diff_ids": [digest] },
            "config": { "Env": ["A=b"], "User": "1:2", "Cmd": ["x"], "Volumes": { "/v": {} }, "WorkingDir": "/w" },
        });
        let configuration = configuration.to_string();
        warren_fuzz::fuzz(&[manifest.as_bytes(), index.as_bytes(), configuration.as_bytes()], |bytes| {
            match Document::parse(bytes) {
                Ok(Document::Index(entries)) => drop(fitting(entries, machine())),
                Ok(Document::Manifest(manifest)) => assert!(labels(&manifest).len() <= warren_image::MAX_LAYERS + 1),
                Err(why) => assert!(why.len() < 4096, "{} bytes", why.len()),
            }
            match parse_json::<Configuration>("it", bytes) {
                Ok(configuration) => drop(configuration.check()),
                Err(why) => assert!(why.len() < 4096, "{} bytes", why.len()),
            }
        });
    }

    #[tokio::test]
    async fn the_image_for_this_platform_is_selected() {
        let mut blobs = Blobs::default();
        let own = machine();
        let good = blobs.image(&json!({ "os": "linux", "architecture": own, "rootfs": { "diff_ids": [] } }));
        let alien = blobs.image(&json!({ "os": "linux", "architecture": "s390x", "rootfs": {} }));
        let blank = blobs.image(&json!({ "os": "", "architecture": "", "config": null, "rootfs": null }));
        let older_word = fallback_architecture(own).unwrap_or(own);
        let older =
            blobs.image(&json!({ "os": "linux", "architecture": older_word, "rootfs": { "diff_ids": [] }, "a": 1 }));
        let silent = blobs.image(&json!({ "rootfs": { "type": "layers" } }));
        let artifact = blobs.put(&json!({
            "schemaVersion": 2,
            "config": { "mediaType": "application/vnd.oci.empty.v1+json", "digest": good["digest"], "size": 1 },
        }));
        let attestation = with(&artifact, "unknown", "unknown", None);
        let inner =
            blobs.index(&[&attestation, &with(&alien, "linux", "s390x", None), &with(&good, "linux", own, None)]);
        let fast = blobs.image(&json!({ "os": "linux", "architecture": own, "variant": "v3" }));
        let absent = json!({ "digest": format!("sha256:{}", "0".repeat(64)), "size": 1 });
        let digest = |image: &Value| image["digest"].as_str().expect("a digest").to_owned();
        for (what, target, expected) in [
            ("a manifest", good.clone(), &good),
            ("blank words", blank.clone(), &blank),
            ("no words", silent.clone(), &silent),
            ("an index", inner.clone(), &good),
            ("an index in an index", blobs.index(&[&inner]), &good),
            ("an artifact without a platform first", blobs.index(&[&artifact, &good]), &good),
            ("a stranger without a platform first", blobs.index(&[&alien, &good]), &good),
            ("a blank platform", blobs.index(&[&with(&good, "", "", None)]), &good),
            (
                "what says its platform before what does not",
                blobs.index(&[&silent, &with(&good, "linux", own, None)]),
                &good,
            ),
            (
                "the oldest variant",
                blobs.index(&[&with(&fast, "linux", own, Some("v3")), &with(&good, "linux", own, Some("v2"))]),
                &good,
            ),
            ("an entry that is not there", blobs.index(&[&absent, &good]), &good),
            (
                "a compiler's name of the architecture",
                blobs.index(&[&with(&silent, "linux", std::env::consts::ARCH, None)]),
                &silent,
            ),
            ("what the machine runs as well", blobs.index(&[&with(&older, "linux", older_word, None)]), &older),
            (
                "what is made for it before that",
                blobs.index(&[&with(&older, "linux", older_word, None), &with(&good, "linux", own, None)]),
                &good,
            ),
        ] {
            assert_eq!(blobs.chosen(&target).await, Ok(digest(expected)), "{what}");
        }
        let mut deep = good.clone();
        for _ in 0..10 {
            deep = blobs.index(&[&deep]);
        }
        let others = blobs.index(&[&with(&alien, "linux", "s390x", None), &attestation]);
        let lists_nothing = blobs.index(&[]);
        let both = blobs.put(&json!({ "schemaVersion": 2, "manifests": [good], "config": good }));
        let layer = json!({ "digest": good["digest"], "size": u64::MAX });
        let layered = blobs.put(&json!({ "schemaVersion": 2, "config": good, "layers": vec![&layer; 501] }));
        let large = json!({ "digest": format!("sha256:{}", "1".repeat(64)), "size": MAX_DOCUMENT + 1 });
        let verbose = blobs.put(&json!({
            "schemaVersion": 2,
            "config": { "mediaType": CONFIGURATION, "digest": good["digest"], "size": 3_u64 << 30 },
        }));
        let odd = blobs.put(&json!({ "schemaVersion": 2, "manifests": [{ "digest": "../../etc/passwd", "size": 1 }] }));
        let old = blobs.put(&json!({ "schemaVersion": 1, "fsLayers": [] }));
        for (target, words) in [
            (alien, format!("it is for linux/s390x, this node is linux/{own}")),
            (others, format!("it has no image for linux/{own}, only for linux/s390x")),
            (lists_nothing, format!("it has no image for linux/{own}")),
            (artifact, "it is an artifact with a config of type application/vnd.oci.empty.v1+json".to_owned()),
            (absent, "is missing".to_owned()),
            (deep, "nested too deep".to_owned()),
            (both, "an index and an image at once".to_owned()),
            (odd, "not a supported digest".to_owned()),
            (old, "schema 1".to_owned()),
            (layered, "it has 501 layers".to_owned()),
            (large, "is larger than 4194304 bytes".to_owned()),
            (verbose, "its configuration is larger than 4194304 bytes".to_owned()),
        ] {
            let why = blobs.chosen(&target).await.expect_err(&words);
            assert!(why.contains(&words), "{why}");
        }
    }
}
