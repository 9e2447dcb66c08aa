//! `depends_on` in the objects that are applied and deleted together.

use serde_json::json;
use warren_proto::v1::{self, jobs_client::JobsClient, object::Spec};

use super::{fields, objects::*, pruning, request, steps};
use crate::seams::Manager;

fn depending(name: &str, on: &str) -> Spec {
    service_with(name, json!({"dependsOn": [{"name": on}]}))
}

#[tokio::test(start_paused = true)]
async fn a_cycle_and_an_unknown_name_are_each_refused_once_by_field() {
    let manager = Manager::current().await;
    let objects = [depending("a", "b"), depending("b", "a"), depending("c", "d"), depending("d", "nothing")];
    let violations = manager.refused(request("", &objects)).await;
    assert_eq!(fields(&violations), ["objects[1].spec.depends_on[0]", "objects[3].spec.depends_on[0]"]);
    assert!(violations[0].why.ends_with("b -> a -> b"), "{violations:?}");
}

#[tokio::test(start_paused = true)]
async fn prune_deletes_dependants_first_and_keeps_what_remaining_ones_need() {
    let manager = Manager::current().await;
    manager.apply("", &[depending("b", "a"), depending("a", "migrate"), job("migrate", "one")]).await;
    let plan = manager.send(pruning("", &[depending("b", "a")])).await.expect("pruned");
    assert_eq!(steps(&plan), "Unchanged b, Keep a, Keep migrate");
    let plan = manager.send(pruning("", &[service("c")])).await.expect("pruned");
    assert_eq!(steps(&plan), "Create c, Delete b, Delete a, Delete migrate");
}

#[tokio::test(start_paused = true)]
async fn a_stopped_migration_runs_again_only_on_request_and_makes_no_revision() {
    let manager = Manager::current().await;
    let objects = [depending("web", "migrate"), job("migrate", "one")];
    manager.apply("", &objects).await;
    let stop = v1::StopJobRequest { job: "migrate".to_owned(), ..Default::default() };
    JobsClient::new(manager.direct()).stop_job(stop).await.expect("stopped");
    for (start_ended, effects) in [(false, ""), (true, "runs once"), (true, "")] {
        let plan = manager.send(v1::ApplyRequest { start_ended, ..request("", &objects) }).await.expect("applied");
        assert_eq!(plan.objects[1].effects.concat(), effects);
    }
    let history = manager.stacks().list_stack_revisions(v1::ListStackRevisionsRequest::default()).await;
    assert_eq!(history.expect("listed").get_ref().revisions.len(), 1);
}
