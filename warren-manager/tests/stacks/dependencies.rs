//! `depends_on` in the objects that are applied and deleted together.

use serde_json::json;
use warren_proto::v1::object::Spec;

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
