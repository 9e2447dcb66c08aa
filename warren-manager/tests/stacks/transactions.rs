//! An apply is one transaction.

use std::sync::{Arc, Mutex};

use serde_json::json;
use warren_manager::api::digests::DigestResolver;
use warren_proto::v1;
use warren_registry::{Credentials, Error};
use warren_spec::{ImageName, Stack};

use super::{fields, objects::*, pruning, request, steps};
use crate::seams::{Disk, Manager};

#[tokio::test(start_paused = true)]
async fn all_kinds_are_one_entry_and_dry_or_unchanged_applies_are_none() {
    let manager = Manager::current().await;
    let (objects, start) = (application("a.example"), manager.revision());
    let created = "Create settings, Create key, Create data, Create tls, Create db, Create site";
    let dry = manager.send(v1::ApplyRequest { dry_run: true, ..request("prod", &objects) }).await.expect("planned");
    assert_eq!((steps(&dry).as_str(), dry.revision, manager.revision()), (created, 0, start));
    assert!(dry.objects.iter().all(|object| object.id.is_empty()));

    let plan = manager.apply("prod", &objects).await;
    assert_eq!((steps(&plan).as_str(), plan.revision), (created, start + 1));
    let again = v1::ApplyRequest { request_id: "again".to_owned(), ..pruning("prod", &objects) };
    let again = manager.send(again).await.expect("applied");
    assert_eq!((steps(&again), manager.revision()), (created.replace("Create", "Unchanged"), plan.revision));
}

#[tokio::test(start_paused = true)]
async fn ports_and_paths_move_between_objects_and_away_from_pruned_ones() {
    let manager = Manager::current().await;
    let tcp = |port: u16| {
        object(
            json!({"ingress": {"name": "tcp", "tcp": {"port": port, "backends": [{"serviceName": "b", "port": 80}]}}}),
        )
    };
    let objects = |[a, b, c]: [u16; 3], [x, y]: [&str; 2]| {
        [service_with("a", port(a)), service_with("b", port(b)), tcp(c), ingress("x", x, "a"), ingress("y", y, "b")]
    };
    manager.apply("", &objects([81, 82, 83], ["x.example", "y.example"])).await;
    let rotated = manager.apply("", &objects([82, 83, 81], ["y.example", "x.example"])).await;
    assert_eq!(steps(&rotated), "Update a, Update b, Update tcp, Update x, Update y");
    manager.send(pruning("", &[service_with("c", port(82)), ingress("z", "x.example", "c")])).await.expect("renamed");
    assert_eq!(manager.objects("").await, "service c, ingress z");
}

#[tokio::test(start_paused = true)]
async fn concurrent_applies_do_not_mix() {
    let manager = Manager::current().await;
    let applies = (0..8).map(|i| manager.send(pruning("prod", &[service("shared"), service(&format!("own{i}"))])));
    let plans = futures::future::try_join_all(applies).await.expect("all are applied");
    let last = plans.iter().max_by_key(|plan| plan.revision).expect("a plan");
    assert_eq!(manager.objects("prod").await, format!("service {}, service shared", last.objects[1].name));
}

#[tokio::test(start_paused = true)]
async fn an_apply_that_loses_a_race_plans_again_and_is_applied_once() {
    let manager = Manager::current().await;
    let first = v1::ApplyRequest { request_id: "r".to_owned(), ..request("", &[service_with("web", port(81))]) };
    let (created, applied) = tokio::join!(biased; manager.create("web", 0), manager.send(first.clone()));
    created.expect("it wins");
    assert_eq!(steps(&applied.expect("applied")), "Update web");
    assert!(!manager.core.state().is_applied("r"), "the first plan was rejected");

    let later = manager.apply("", &[service_with("web", port(82))]).await;
    let repeated = manager.send(first).await.expect("answered");
    assert_eq!((&repeated.objects[0].id, manager.revision()), (&later.objects[0].id, later.revision));
}

#[tokio::test(start_paused = true)]
async fn only_changed_objects_count_towards_the_size_limit() {
    let manager = Manager::current().await;
    let secrets: Vec<_> = (0..13).map(|i| secret(&format!("s{i}"), &"x".repeat(warren_spec::MAX_SECRET))).collect();
    let refused = manager.refused(v1::ApplyRequest { dry_run: true, ..request("", &secrets) }).await;
    assert!(fields(&refused) == ["objects"] && refused[0].why.contains("(8 MiB)"), "{refused:?}");
    manager.apply("", &secrets[..12]).await;
    assert!(steps(&manager.apply("", &secrets).await).ends_with("Unchanged s11, Create s12"));
}

#[tokio::test(start_paused = true)]
async fn the_state_of_an_earlier_release_is_converted_before_anything_else_is_done() {
    // This one cannot convert it, like a leader beside a manager of that release.
    let disk = Disk::default();
    let unable = Manager::start_with(&disk, 1, |settings| settings.newest_schema = 19).await;
    let refused = unable.create("web", 0).await.expect_err("refused");
    assert!(refused.message().contains("schema 19, and is converted once no manager from before"), "{refused}");
    assert_eq!(unable.core.state().services().count(), 0);
    unable.stop().await;

    let manager = Manager::start_with(&disk, 2, |_| {}).await;
    assert_eq!(manager.core.state().schema(), warren_manager::state::SCHEMA);
    manager.create("web", 0).await.expect("created");
}

/// Resolves all tags to one digest, and records the credentials of each request.
#[derive(Debug, Default)]
struct Recorder(Mutex<Vec<Credentials>>);

#[tonic::async_trait]
impl DigestResolver for Recorder {
    async fn digest(&self, image: &ImageName, credentials: &Credentials) -> Result<Option<String>, Error> {
        self.required_digest(image, credentials).await.map(Some)
    }

    async fn required_digest(&self, _: &ImageName, credentials: &Credentials) -> Result<String, Error> {
        self.0.lock().expect("not poisoned").push(credentials.clone());
        Ok(format!("sha256:{:064}", 1))
    }
}

#[tokio::test(start_paused = true)]
async fn an_image_is_resolved_once_with_the_login_of_the_same_apply() {
    let recorder = Arc::new(Recorder::default());
    let manager = Manager::start_with(&Disk::default(), 1, |settings| settings.registries = recorder.clone()).await;
    for password in ["old", "new"] {
        let private = |i| service_with(&format!("{password}{i}"), json!({"container": {"registrySecret": "login"}}));
        let objects: Vec<_> = (0..500).map(private).chain([secret("login", &format!("ada:{password}"))]).collect();
        manager.apply("", &objects).await;
        manager.apply("", &objects).await;
        let asked = std::mem::take(&mut *recorder.0.lock().expect("not poisoned"));
        assert_eq!(asked, [Credentials::Basic { user: "ada".to_owned(), password: password.to_owned() }]);
    }
    let state = manager.core.state();
    let digest = &state.service_named(&Stack::DEFAULT, "new499").expect("it exists").spec.container.image_digest;
    let exported = manager.stacks().export_stack(v1::ExportStackRequest::default()).await.expect("exported");
    assert!(digest.starts_with("sha256:") && !format!("{exported:?}").contains(digest));
}
