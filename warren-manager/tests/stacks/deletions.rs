//! Pruning, and deleting objects and stacks.

use serde_json::json;
use tonic::Code;
use warren_proto::v1::{self, object::Spec};

use super::{fields, objects::*, pruning, steps};
use crate::seams::{Manager, agent, running, until};

/// kubectl has pruned outside its namespace (kubernetes/kubernetes#66430), and other objects than its preview showed
/// (kubernetes/kubectl#1355).
#[tokio::test(start_paused = true)]
async fn prune_deletes_what_it_previews_and_only_what_was_applied_to_its_stack() {
    let manager = Manager::current().await;
    manager.apply("prod", &application("a.example")).await;
    let other = manager.objects("prod").await;
    for name in ["manual", "adopted"] {
        manager.create(name, 0).await.expect("created");
    }
    manager.apply("", &[application("b.example"), vec![service("adopted")]].concat()).await;
    assert_eq!(fields(&manager.refused(pruning("", &[])).await), ["prune"]);

    let request = pruning("", &[secret("key", "one")]);
    let preview = manager.send(v1::ApplyRequest { dry_run: true, ..request.clone() }).await.expect("planned");
    assert_eq!(
        steps(&preview),
        "Unchanged key, Delete site, Delete adopted, Delete db, Delete tls, Keep data, Delete settings"
    );
    assert_eq!(manager.send(request.clone()).await.expect("pruned").objects, preview.objects);
    let with_volumes = manager.send(v1::ApplyRequest { prune_volumes: true, ..request }).await.expect("pruned");
    assert_eq!(with_volumes.objects[1].effects, ["deletes its data"]);
    assert_eq!([manager.objects("").await, manager.objects("prod").await], ["secret key, service manual", &other]);
}

#[tokio::test(start_paused = true)]
async fn prune_keeps_a_secret_that_containers_still_use() {
    let manager = Manager::current().await;
    tokio::spawn(agent(manager.direct(), "nodea"));
    let objects = |name: &str| {
        let fields = json!({"replicated": {"replicas": 1}, "container": {"secrets": [{"source": name}]}});
        [secret(name, "a"), service_with("web", fields)]
    };
    manager.apply("", &objects("v1")).await;
    until("it runs", || running(&manager.core) == 1).await;
    let plan = manager.send(pruning("", &objects("v2"))).await.expect("applied");
    assert_eq!(steps(&plan), "Create v2, Update web, Keep v1");
    let plan = manager.send(pruning("", &[secret("v2", "a")])).await.expect("applied");
    assert_eq!(steps(&plan), "Unchanged v2, Delete web, Delete v1");
}

#[tokio::test(start_paused = true)]
async fn objects_are_deleted_together_or_not_at_all() {
    let manager = Manager::current().await;
    let objects = [application("a.example"), vec![service("gone")]].concat();
    let applied = manager.apply("prod", &objects[..6]).await;
    let delete = async |objects: &[Spec]| {
        let objects = objects.iter().map(Spec::name).collect();
        manager
            .stacks()
            .delete_objects(v1::DeleteObjectsRequest { stack: "prod".to_owned(), objects, ..Default::default() })
            .await
    };
    for (from, user) in [(1, "in use by ingress site"), (2, "in use by db")] {
        let refused = delete(&objects[from..]).await.expect_err(user);
        assert!(refused.code() == Code::FailedPrecondition && refused.message().ends_with(user), "{refused}");
    }
    assert_eq!(manager.revision(), applied.revision);
    let plan = delete(&objects).await.expect("deleted").into_inner();
    assert_eq!(steps(&plan), "Delete site, Delete db, Absent gone, Delete tls, Keep data, Delete settings, Delete key");
}

#[tokio::test(start_paused = true)]
async fn a_stack_is_gone_with_its_volumes() {
    let manager = Manager::current().await;
    manager.apply("prod", &application("a.example")).await;
    let delete = async |stack: &str, volumes, id: &str| {
        let request =
            v1::DeleteStackRequest { stack: stack.to_owned(), dry_run: false, volumes, request_id: id.to_owned() };
        manager.stacks().delete_stack(request).await.map_or_else(|status| status.code(), |_| Code::Ok)
    };
    assert_eq!([delete("", true, "").await, delete("prod", false, "").await], [Code::InvalidArgument, Code::Ok]);
    assert_eq!(manager.objects("prod").await, "volume data");
    for (id, code) in [("first", Code::Ok), ("first", Code::Ok), ("second", Code::NotFound)] {
        assert_eq!(delete("prod", true, id).await, code);
    }
}
