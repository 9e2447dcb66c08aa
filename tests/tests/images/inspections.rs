//! What a manager reads of the images in a registry.

use std::fs;

use serde_json::json;
use tonic::Code;
use warren_pki::Dialer;
use warren_proto::v1::{self, images_client::ImagesClient};
use warren_tests::{Cli as _, Registry, RegistryOptions, World};

#[test]
fn an_image_in_a_private_registry_is_inspected_for_the_nodes_and_downloaded_once() {
    let world = World::with_warren("inspect");
    let registry =
        Registry::start(&world, "registry", RegistryOptions { user: Some(("ann", "pass")), ..Default::default() });
    fs::write(world.path("login"), "ann:pass").expect("writable");
    let _ = world.warren(&["secret", "create", "login", &world.path("login").display().to_string()]).succeeded();
    let manifests = [("s390x", "/foreign"), (std::env::consts::ARCH, "/native")].map(|(architecture, volume)| {
        let digest = registry.push(&world.path("demo.tar"), "db", architecture, |config| {
            config["config"]["Volumes"] = json!({volume: {}});
        });
        json!({
            "mediaType": "application/vnd.oci.image.manifest.v1+json",
            "digest": digest,
            "size": fs::metadata(registry.blob(&digest)).expect("stored").len(),
            "platform": {"os": "linux", "architecture": architecture},
        })
    });
    let index =
        json!({"schemaVersion": 2, "mediaType": "application/vnd.oci.image.index.v1+json", "manifests": manifests});
    let digest = registry.put_manifest("db", "1", &index);
    let (runtime, host) = (tokio::runtime::Runtime::new().expect("a runtime"), registry.host.clone());
    let inspect = |image: &str, secret: &str| {
        let request = v1::InspectImageRequest {
            name: format!("{host}/{image}"),
            registry_secret: secret.to_owned(),
            stack: String::new(),
        };
        let dialer = Dialer::socket(world.path("w.sock")).expect("a path");
        let answer = runtime.block_on(async { ImagesClient::new(dialer.lazy()).inspect_image(request).await });
        answer.map(tonic::Response::into_inner).map_err(|status| status.code())
    };

    for _ in 0..2 {
        let found = inspect("db:1", "login").expect("inspected");
        assert_eq!((&found.digest, found.pushed, found.volumes), (&digest, false, vec!["/native".to_owned()]));
    }
    assert_eq!(registry.asked(&format!("manifests/{digest}")), 1);
    assert_eq!(inspect("db:1", ""), Err(Code::NotFound));
    assert_eq!(inspect("db:2", "login"), Err(Code::NotFound));
    assert_eq!(inspect("db:1", "unknown"), Err(Code::InvalidArgument));
    drop(registry);
    assert!(inspect("db:1", "login").expect("an answer").unavailable.contains(&host));
}
