//! Revisions and rollbacks of stacks and services, and the earlier values that they keep.

use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering},
};

use serde_json::json;
use tonic::{Code, Status};
use warren_manager::{
    api::digests::DigestResolver,
    state::{SCHEMA, SCHEMA_20, Secret, Service, State},
};
use warren_proto::v1::{self, deployments_client::DeploymentsClient, object::Spec, secrets_client::SecretsClient};
use warren_registry::{Credentials, Error};
use warren_spec::{ImageName, Stack};

use super::{fields, objects::*, pruning, request, steps};
use crate::seams::{Disk, Manager, agent, running, until};

const HASH: &str = "$2y$05$c4WoMPo3SXsafkva.HHa6uXQZWr7oboPiC2bT/r7q1BB8I2s0BRqC";

/// All of these work in the stack `default`.
impl Manager {
    async fn undo_stack(&self, revision: u64) -> Result<v1::Plan, Status> {
        let request = v1::RollbackStackRequest { revision, ..Default::default() };
        Ok(self.stacks().rollback_stack(request).await?.into_inner().plan.expect("a plan"))
    }

    async fn undo(&self, service: &str, revision: u64) -> Result<v1::RollbackServiceResponse, Status> {
        let request = v1::RollbackServiceRequest { service: service.to_owned(), revision, ..Default::default() };
        Ok(DeploymentsClient::new(self.direct()).rollback_service(request).await?.into_inner())
    }

    async fn history(&self) -> Vec<v1::StackRevision> {
        let listed = self.stacks().list_stack_revisions(v1::ListStackRevisionsRequest::default()).await;
        listed.expect("listed").into_inner().revisions
    }

    async fn exported(&self) -> Vec<v1::Object> {
        self.stacks().export_stack(v1::ExportStackRequest::default()).await.expect("exported").into_inner().objects
    }

    fn stored(&self, name: &str) -> Arc<Service> {
        Arc::clone(self.core.state().service_named(&Stack::DEFAULT, name).expect("it exists"))
    }

    fn key(&self) -> Arc<Secret> {
        Arc::clone(self.core.state().secret_named(&Stack::DEFAULT, v1::SecretKind::Secret, "key").expect("it exists"))
    }

    /// Returns what a backup would hold, after checking that it is restored whole.
    fn snapshot(&self) -> String {
        let bytes = self.core.state().to_bytes().expect("written");
        assert_eq!(State::from_bytes(&bytes).and_then(|state| state.to_bytes()).expect("read"), bytes);
        String::from_utf8(bytes).expect("JSON")
    }

    fn keeps(&self, value: &Secret) -> bool {
        self.snapshot().contains(&value.sealed.value)
    }
}

/// A service that mounts the secret `key`.
fn user(name: &str, replicas: u32, mode: &str) -> Spec {
    let container = json!({"env": {"MODE": mode}, "secrets": [{"source": "key"}]});
    service_with(name, json!({"replicated": {"replicas": replicas}, "container": container}))
}

/// Helm has failed to bring back what an upgrade had removed (helm/helm#12388).
#[tokio::test(start_paused = true)]
async fn a_stack_returns_whole_in_one_entry_and_a_repeated_request_in_none() {
    let (manager, first) = (Manager::current().await, application("a.example"));
    manager.apply("", &first).await;
    manager.create("manual", 0).await.expect("created");
    manager.send(pruning("", &[secret("key", "two"), user("api", 0, "a"), volume("more")])).await.expect("applied");

    let start = manager.revision();
    let send = async |dry_run| {
        let request = v1::RollbackStackRequest { dry_run, request_id: "once".to_owned(), ..Default::default() };
        let response = manager.stacks().rollback_stack(request).await.expect("rolled back").into_inner();
        assert_eq!(response.revision, 1);
        (steps(&response.plan.expect("a plan")), manager.revision() - start)
    };
    let plan = "Update key, Create settings, Unchanged data, Create tls, Create db, Create site, Delete api, Keep more";
    assert_eq!([send(true).await, send(false).await], [(plan.to_owned(), 0), (plan.to_owned(), 1)]);
    assert_eq!(send(false).await.1, 1);
    assert_eq!(manager.apply("", &first).await.revision, 0, "all specs and values are those of the first apply");
    assert_eq!(manager.history().await.iter().map(|it| it.restores_revision).collect::<Vec<_>>(), [0, 0, 1]);

    manager.undo_stack(0).await.expect("a rollback can be undone");
    assert_eq!(manager.objects("").await, "secret key, volume data, volume more, service api, service manual");
    assert_eq!(manager.undo_stack(9).await.expect_err("unknown").code(), Code::FailedPrecondition);
}

/// The case of helm/helm#12436.
#[tokio::test(start_paused = true)]
async fn a_pruned_secret_is_restored_over_one_that_was_created_by_hand() {
    let manager = Manager::current().await;
    manager.apply("", &[secret("key", "one")]).await;
    manager.send(pruning("", &[service("web")])).await.expect("pruned");
    let by_hand = v1::CreateSecretRequest { name: "key".to_owned(), data: "two".into(), ..Default::default() };
    SecretsClient::new(manager.direct()).create_secret(by_hand).await.expect("created");
    for (value, plan) in [("one", "Update key, Delete web"), ("two", "Update key, Create web")] {
        assert_eq!(steps(&manager.undo_stack(0).await.expect("rolled back")), plan);
        assert_eq!(manager.apply("", &[secret("key", value)]).await.revision, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn objects_from_before_their_first_apply_are_restored_and_never_deleted() {
    let manager = Manager::current().await;
    for name in ["web", "api"] {
        manager.create(name, 0).await.expect("created");
    }
    let before = manager.exported().await;
    for name in ["web", "api"] {
        manager.apply("", &[service(name)]).await;
    }
    assert_eq!(manager.history().await.iter().map(|it| it.drift).collect::<Vec<_>>(), [true, false, true, false]);
    manager.undo_stack(1).await.expect("rolled back");
    assert_eq!(manager.exported().await, before);
}

#[tokio::test(start_paused = true)]
async fn history_is_bounded_and_stores_unchanged_specs_once() {
    let manager = Manager::current().await;
    let steady = service_with("steady", json!({"labels": {"mark": "only here"}}));
    let mut values = Vec::new();
    for i in 1..=12 {
        manager.apply("", &[steady.clone(), secret("key", &format!("value {i}")), user("web", 0, "a")]).await;
        values.push(manager.key());
    }
    assert!(manager.history().await.iter().map(|it| it.number).eq(3..=12));
    assert!(values.iter().filter(|it| manager.keeps(it)).map(|it| it.sequence).eq(3..=12));
    assert_eq!(manager.snapshot().matches("only here").count(), 2, "the service, and the oldest revision");
    manager.undo_stack(3).await.expect("the oldest is whole");
    assert_eq!(manager.key().sealed, values[2].sealed);
    manager.apply("", &[secret("key", "next"), volume("data")]).await;
    assert_eq!(manager.key().sequence, 13, "numbers of kept values are not used again");

    manager.send(pruning("", &[steady])).await.expect("pruned");
    assert!(manager.keeps(&values[11]));
    let removal = v1::DeleteStackRequest { stack: "default".to_owned(), ..Default::default() };
    manager.stacks().delete_stack(removal).await.expect("deleted");
    assert!(manager.history().await.is_empty() && !values.iter().any(|it| manager.keeps(it)));
}

#[tokio::test(start_paused = true)]
async fn a_removed_secret_is_erased_and_its_successor_is_not_mistaken_for_it() {
    let manager = Manager::current().await;
    manager.apply("", &[secret("key", "leaked"), user("web", 0, "a")]).await;
    let leaked = manager.key();
    manager.apply("", &[secret("key", "two"), service("web")]).await;
    let removal = v1::DeleteSecretRequest { secret: "key".to_owned(), ..Default::default() };
    SecretsClient::new(manager.direct()).delete_secret(removal).await.expect("deleted");
    assert!(!manager.keeps(&leaked));
    for refused in [manager.undo("web", 1).await.map(drop), manager.undo_stack(1).await.map(drop)] {
        assert!(refused.expect_err("it needs the secret").message().ends_with("there is no secret \"key\""));
    }
    for value in ["other", "current"] {
        manager.apply("", &[secret("key", value)]).await;
    }
    let warnings = manager.undo("web", 1).await.expect("rolled back").warnings;
    assert_eq!(warnings, ["secret key has its current value: the earlier one is not kept"]);
    assert_eq!(steps(&manager.undo_stack(1).await.expect("rolled back")), "Keep key, Unchanged web");
}

#[tokio::test(start_paused = true)]
async fn a_service_returns_to_its_value_alone_until_the_next_one() {
    let manager = Manager::current().await;
    manager.apply("", &[secret("key", "one"), user("web", 0, "a"), user("api", 0, "a")]).await;
    assert_eq!(manager.undo("web", 0).await.expect_err("it has one revision").code(), Code::FailedPrecondition);
    manager.apply("", &[secret("key", "two"), user("web", 3, "b")]).await;
    let others = (manager.stored("api"), manager.key());
    let changes = manager.undo("web", 0).await.expect("rolled back").changes;
    assert_eq!(changes.iter().map(|it| (it.before(), it.after())).collect::<Vec<_>>(), [("b", "a"), ("2", "1")]);
    assert_eq!((manager.stored("api"), manager.key()), others);
    let web = manager.stored("web");
    assert_eq!((web.spec.container.secrets[0].version, web.spec.mode.to_string().as_str()), (1, "3"));
    manager.apply("", &[secret("key", "three")]).await;
    assert_eq!(manager.stored("web").spec.container.secrets[0].version, 0);
}

#[tokio::test(start_paused = true)]
async fn versions_that_a_mount_cannot_have_are_refused() {
    let manager = Manager::current().await;
    for (secrets, why) in [
        (json!([{"source": "key", "version": 7}]), "is not kept"),
        (json!([{"source": "key", "version": 1, "onUpdate": "ON_UPDATE_SIGNAL"}]), "restarts"),
        (json!([{"source": "key", "version": 1}, {"source": "key", "env": "KEY"}]), "the same"),
    ] {
        let objects = [service_with("web", json!({"container": {"secrets": secrets}})), secret("key", "one")];
        let violations = manager.refused(request("", &objects)).await;
        assert_eq!(fields(&violations), ["objects[0].spec.container.secrets[0].version"]);
        assert!(violations[0].why.contains(why), "{violations:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_revision_in_service_outlasts_failed_updates_and_keeps_its_containers() {
    let manager = Manager::current().await;
    tokio::spawn(agent(manager.direct(), "nodea"));
    manager.apply("", &[secret("key", "one"), user("web", 2, "a")]).await;
    until("it runs", || running(&manager.core) == 2).await;
    let ids: Vec<_> = manager.core.state().containers().map(|it| it.id.clone()).collect();
    let are_current = || {
        let (state, generation) = (manager.core.state(), manager.stored("web").generation);
        ids.iter().all(|id| state.container(id).is_some_and(|it| it.revision.number == generation))
    };
    manager.apply("", &[secret("key", "two"), user("web", 2, "b")]).await;
    assert!(!are_current());
    let plan = manager.undo_stack(0).await.expect("rolled back");
    assert!(are_current() && plan.objects[1].replaced_containers == 0, "{plan:?}");
    for i in 0..12 {
        manager.apply("", &[secret("key", &i.to_string())]).await;
    }
    assert_eq!(manager.undo("web", 0).await.expect("rolled back").revision, 3);
    assert!(are_current());
}

#[tokio::test(start_paused = true)]
async fn the_history_shows_a_deployment_that_was_undone_and_a_return_to_it_warns() {
    let manager = Manager::current().await;
    tokio::spawn(agent(manager.direct(), "nodea"));
    manager.apply("", &[secret("key", "one"), user("web", 2, "good")]).await;
    until("it runs", || running(&manager.core) == 2).await;
    manager.apply("", &[user("web", 2, "bad")]).await;
    manager.undo("web", 0).await.expect("rolled back");

    assert_eq!(manager.history().await[1].changes[0].effects, ["deployment of its revision 2: rolled back"]);

    let warnings = async |to| manager.undo_stack(to).await.expect("rolled back").objects[1].warnings.join("\n");
    assert!(warnings(2).await.ends_with("returns to a version that had problems (rolled back)"));
    assert_eq!(warnings(1).await, "");
}

#[tokio::test(start_paused = true)]
async fn a_deployment_that_was_changed_in_place_has_failed_for_each_of_its_revisions() {
    let manager = Manager::current().await;
    tokio::spawn(agent(manager.direct(), "nodea"));
    let web = |mode: &str, port: u16| {
        let ports = json!([{"containerPort": 80, "hostPort": port}]);
        service_with(
            "web",
            json!({"replicated": {"replicas": 2}, "container": {"env": {"MODE": mode}}, "ports": ports}),
        )
    };
    manager.apply("", &[web("good", 81)]).await;
    until("it runs", || running(&manager.core) == 2).await;
    for (mode, port) in [("good", 82), ("bad", 82), ("bad", 83)] {
        manager.apply("", &[web(mode, port)]).await;
    }
    manager.undo("web", 0).await.expect("rolled back");

    let history = manager.history().await;
    let failed = history.iter().filter(|revision| revision.changes.iter().any(|change| !change.effects.is_empty()));
    assert_eq!(Vec::from_iter(failed.map(|revision| revision.number)), [3, 4]);
}

#[tokio::test(start_paused = true)]
async fn a_rollback_does_not_take_a_port_back_or_recreate_a_volume() {
    let manager = Manager::current().await;
    manager.apply("", &[service_with("web", port(8080))]).await;
    let moved = || service_with("web", port(8081));
    manager.apply("", &[moved(), database(0, "a"), volume("data"), secret("key", "one")]).await;
    manager.send(v1::ApplyRequest { prune_volumes: true, ..pruning("", &[moved()]) }).await.expect("pruned");
    manager.apply("other", &[service_with("web", port(8080))]).await;
    let before = manager.revision();
    for (refused, why) in [
        (manager.undo("web", 0).await.map(drop), "8080"),
        (manager.undo_stack(1).await.map(drop), "8080"),
        (manager.undo_stack(2).await.map(drop), "there is no volume \"data\""),
    ] {
        let status = refused.expect_err(why);
        assert!(status.code() == Code::FailedPrecondition && status.message().contains(why), "{status}");
    }
    assert_eq!(manager.revision(), before);
}

#[tokio::test(start_paused = true)]
async fn a_pruned_secret_is_erased_by_creating_and_removing_it() {
    let manager = Manager::current().await;
    manager.apply("", &[secret("key", "leaked")]).await;
    let leaked = manager.key();
    manager.send(pruning("", &[service("web")])).await.expect("pruned");
    manager.apply("", &[secret("key", "any")]).await;
    assert!(manager.keeps(&leaked));
    let removal = v1::DeleteSecretRequest { secret: "key".to_owned(), ..Default::default() };
    SecretsClient::new(manager.direct()).delete_secret(removal).await.expect("deleted");
    assert!(!manager.keeps(&leaked));
}

#[tokio::test(start_paused = true)]
async fn a_port_on_loopback_stays_there_when_its_service_or_stack_is_rolled_back() {
    let manager = Manager::current().await;
    for address in ["", "127.0.0.1"] {
        let ports = json!([{"containerPort": 80, "hostPort": 8080, "hostIp": address}]);
        manager.apply("", &[service_with("web", json!({"ports": ports}))]).await;
    }
    manager.undo("web", 1).await.expect("rolled back");
    assert_eq!(manager.stored("web").spec.ports[0].host_ip, "127.0.0.1");
    manager.undo_stack(1).await.expect("rolled back");
    assert_eq!(manager.stored("web").spec.ports[0].host_ip, "127.0.0.1");
}

#[tokio::test(start_paused = true)]
async fn a_rollback_does_not_publish_a_port_that_is_only_declared_now() {
    let manager = Manager::current().await;
    let published = json!([{"containerPort": 80, "hostPort": 8080}, {"containerPort": 80, "hostPort": 8081}]);
    for (ports, mode) in [(published, "old"), (json!([{"containerPort": 80}]), "new")] {
        manager.apply("", &[service_with("web", json!({"ports": ports, "container": {"env": {"MODE": mode}}}))]).await;
    }
    manager.undo_stack(1).await.expect("rolled back");
    let web = manager.stored("web");
    assert_eq!(web.spec.container.env["MODE"], "old");
    assert_eq!(Vec::from_iter(web.spec.ports.iter().map(|port| port.host_port)), [0]);
}

/// Returns the service `web` with ports like `8080:80` or `127.0.0.1:8080:80`.
fn publishing(ports: &[&str]) -> Spec {
    let port = |text: &&str| {
        let mut parts = text.rsplit(':');
        json!({"containerPort": parts.next(), "hostPort": parts.next(), "hostIp": parts.next().unwrap_or_default()})
    };
    service_with("web", json!({"ports": Vec::from_iter(ports.iter().map(port))}))
}

/// Rolls back the service, and its stack, and checks the public host ports and those that the warnings name.
async fn assert_rolls_back(earlier: &[&str], current: &[&str], public: &[u32], closed: &[u32]) {
    let warning = |port| format!("port {port}/tcp of web stays closed or on loopback: to open it, publish it again");
    for is_of_stack in [false, true] {
        let manager = Manager::current().await;
        manager.apply("", &[publishing(earlier)]).await;
        manager.apply("", &[publishing(current)]).await;
        let warnings = if is_of_stack {
            manager.undo_stack(1).await.expect("rolled back").objects.remove(0).warnings
        } else {
            manager.undo("web", 1).await.expect("rolled back").warnings
        };
        let web = manager.stored("web");
        let open = web.spec.ports.iter().filter(|port| port.is_public());
        assert_eq!(Vec::from_iter(open.map(|port| port.host_port)), public, "{earlier:?} after {current:?}");
        assert_eq!(warnings, Vec::from_iter(closed.iter().map(warning)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_rollback_opens_a_port_that_was_moved() {
    assert_rolls_back(&["80:80"], &["8080:8080"], &[80], &[]).await;
    assert_rolls_back(&["8080:80", "8081:81"], &["8081:80", "8082:81"], &[8080, 8081], &[]).await;
    assert_rolls_back(&["8080:80", "127.0.0.1:9090:80"], &["8081:80", "127.0.0.1:9090:80"], &[8080], &[]).await;
}

#[tokio::test(start_paused = true)]
async fn a_rollback_names_a_removed_port_and_leaves_it_closed_whatever_else_has_changed() {
    assert_rolls_back(&["5672:5672", "15672:15672"], &["5672:5672"], &[5672], &[15672]).await;
    assert_rolls_back(&["80:8080", "5432:5432"], &["80:3000"], &[80], &[5432]).await;
    assert_rolls_back(&["80:80", "5432:5432"], &["80:80", "443:443"], &[80], &[5432]).await;
    assert_rolls_back(&["9090:80", "8080:80"], &["8080:80"], &[8080], &[9090]).await;
    assert_rolls_back(&["80:80", "8080:9000"], &["8080:80", "127.0.0.1:9000:9000"], &[80], &[8080]).await;
    assert_rolls_back(&["5432:5432", "127.0.0.1:8080:80"], &["8080:80"], &[], &[5432]).await;
    assert_rolls_back(&["9229:9229", "0:80"], &["80:80"], &[], &[9229]).await;
    assert_rolls_back(&["8080:80", "9090:80"], &["127.0.0.1:8080:80", "9091:80"], &[9090], &[8080]).await;
}

#[tokio::test(start_paused = true)]
async fn a_port_stays_on_loopback_although_another_service_has_taken_its_host_port() {
    let manager = Manager::current().await;
    manager.apply("", &[publishing(&["8080:9000"])]).await;
    let site = service_with("site", json!({"ports": [{"containerPort": 80, "hostPort": 8080}]}));
    manager.apply("", &[publishing(&["127.0.0.1:9000:9000"]), site]).await;

    manager.undo_stack(1).await.expect("rolled back");
    assert_eq!(manager.stored("web").spec.ports[0].host_ip, "127.0.0.1");
}

#[tokio::test(start_paused = true)]
async fn a_service_that_returns_gets_only_the_ports_that_its_stack_still_publishes() {
    // In the second, the closed port leads to the number that the new service's container listens on.
    for ports in [["80:80", "8500:8500"], ["80:3000", "8500:80"]] {
        let manager = Manager::current().await;
        manager.apply("", &[publishing(&ports)]).await;
        let renamed = service_with("site", json!({"ports": [{"containerPort": 80, "hostPort": 80}]}));
        manager.send(pruning("", &[renamed])).await.expect("applied");

        let plan = manager.undo_stack(1).await.expect("rolled back");
        let host_ports = Vec::from_iter(manager.stored("web").spec.ports.iter().map(|port| port.host_port));
        assert_eq!(host_ports, [80, 0], "{ports:?}");
        let warnings = Vec::from_iter(plan.objects.into_iter().flat_map(|object| object.warnings));
        assert_eq!(warnings, ["port 8500/tcp of web stays closed or on loopback: to open it, publish it again"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_port_that_is_published_beside_the_guard_of_an_ingress_is_named() {
    let manager = Manager::current().await;
    let Spec::Ingress(open) = ingress("site", "a.example", "web") else { unreachable!() };
    let guarded = Spec::Ingress(v1::IngressSpec { allowed_clients: vec!["192.0.2.1".to_owned()], ..open });
    manager.apply("", &[publishing(&[]), guarded]).await;

    let bypass = "port 8081 bypasses the guard of ingress site: everybody reaches web there";
    for (port, expected) in [("8080:81", &[][..]), ("8081:80", &[bypass]), ("127.0.0.1:8082:80", &[])] {
        let Spec::Service(spec) = publishing(&[port]) else { unreachable!() };
        let request = v1::UpdateServiceRequest { service: "web".to_owned(), spec: Some(spec), ..Default::default() };
        assert_eq!(manager.services().update_service(request).await.expect("updated").into_inner().warnings, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn the_rollback_of_a_service_has_the_ports_that_the_release_of_its_schema_gave_it() {
    let on_loopback = json!({"containerPort": 81, "hostPort": 8082, "hostIp": "127.0.0.1"});
    let public = json!({"containerPort": 81, "hostPort": 8081});
    let old = json!([{"containerPort": 80, "hostPort": 8080}, public]);
    let new = json!([{"containerPort": 80}, public, on_loopback]);
    for (schema, expected) in [(SCHEMA_20, [(8080, ""), (8081, "127.0.0.1")]), (SCHEMA, [(0, ""), (8081, "")])] {
        let manager = Manager::of_schema(schema).await;
        for (ports, mode) in [(&old, "old"), (&new, "new")] {
            let web = service_with("web", json!({"ports": ports, "container": {"env": {"MODE": mode}}}));
            manager.apply("", &[web]).await;
        }
        manager.undo("web", 1).await.expect("rolled back");
        let web = manager.stored("web");
        let ports = Vec::from_iter(web.spec.ports.iter().map(|port| (port.host_port, port.host_ip.as_str())));
        assert_eq!(ports, expected, "schema {schema}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_rollback_leaves_a_port_public_that_is_also_on_loopback() {
    let manager = Manager::current().await;
    for own in [9000, 9001] {
        let ports = json!([
            {"containerPort": 80, "hostPort": 8080},
            {"containerPort": 80, "hostPort": 8081, "hostIp": "127.0.0.1"},
            {"containerPort": own},
        ]);
        manager.apply("", &[service_with("web", json!({"ports": ports}))]).await;
    }
    manager.undo_stack(1).await.expect("rolled back");
    let web = manager.stored("web");
    let public = web.spec.ports.iter().find(|port| port.host_port == 8080).expect("it is published");
    assert_eq!(public.host_ip, "");
}

#[tokio::test(start_paused = true)]
async fn a_rollback_opens_nothing_that_an_ingress_guards_now() {
    let manager = Manager::current().await;
    let guarded = |name: &str, host: &str, service: &str| {
        let Spec::Ingress(open) = ingress(name, host, service) else { unreachable!() };
        Spec::Ingress(v1::IngressSpec { basic_auth_secret: "users".to_owned(), ..open })
    };
    let [web, tool] = ["web", "tool"].map(|name| service_with(name, json!({})));
    let users = secret("users", &format!("ann:{HASH}"));
    manager.apply("", &[web.clone(), ingress("site", "a.example", "web")]).await;
    let ingresses = [
        guarded("site", "a.example", "web"),
        guarded("admin", "b.example", "web"),
        guarded("tool", "c.example", "tool"),
    ];
    manager.apply("", &[[web, tool, users], ingresses].concat()).await;

    let plan = manager.undo_stack(1).await.expect("rolled back");
    let warnings = Vec::from_iter(plan.objects.into_iter().flat_map(|object| object.warnings));
    assert_eq!(warnings, ["ingress site keeps the guards that it has now: to drop them, apply it"]);
    let mut left = Vec::new();
    for object in manager.exported().await {
        match object.spec.expect("a kind") {
            Spec::Ingress(ingress) => left.push(format!("{} with {}", ingress.name, ingress.basic_auth_secret)),
            other => left.push(other.name().name),
        }
    }
    left.sort();
    assert_eq!(left, ["admin with users", "site with users", "users", "web"]);
}

#[tokio::test(start_paused = true)]
async fn a_rollback_restores_the_routes_of_an_ingress_but_not_who_may_use_them() {
    let manager = Manager::current().await;
    for (service, clients, user) in [("old", "10.0.0.0/8", "ann"), ("new", "10.1.0.0/16", "bob")] {
        let Spec::Ingress(open) = ingress("site", "a.example", service) else { unreachable!() };
        let (basic_auth_secret, allowed_clients) = ("users".to_owned(), vec![clients.to_owned()]);
        let site = Spec::Ingress(v1::IngressSpec { basic_auth_secret, allowed_clients, ..open });
        manager.apply("", &[service_with(service, json!({})), secret("users", &format!("{user}:{HASH}")), site]).await;
    }

    let plan = manager.undo_stack(1).await.expect("rolled back");
    let users = plan.objects.iter().find(|object| object.name == "users").expect("it is in the plan");
    assert_eq!(users.action(), v1::PlanAction::Keep);
    let specs = manager.exported().await.into_iter().filter_map(|object| object.spec);
    let site =
        specs.filter_map(|spec| if let Spec::Ingress(it) = spec { Some(it) } else { None }).next().expect("kept");
    assert_eq!(Vec::from_iter(site.all_backends().map(|backend| &backend.service_name)), ["old"]);
    assert_eq!(site.allowed_clients, ["10.1.0.0/16"]);
}

/// Resolves a tag to another digest each time.
#[derive(Debug, Default)]
struct MovingTag(AtomicU32);

#[tonic::async_trait]
impl DigestResolver for MovingTag {
    async fn digest(&self, image: &ImageName, credentials: &Credentials) -> Result<Option<String>, Error> {
        self.required_digest(image, credentials).await.map(Some)
    }

    async fn required_digest(&self, _: &ImageName, _: &Credentials) -> Result<String, Error> {
        Ok(format!("sha256:{:064}", self.0.fetch_add(1, Ordering::Relaxed)))
    }
}

#[tokio::test(start_paused = true)]
async fn rollbacks_restore_digests_without_the_registry() {
    let tag = Arc::new(MovingTag::default());
    let manager = Manager::start_with(&Disk::default(), 1, |settings| settings.registries = tag.clone()).await;
    until("the schema is raised", || manager.core.state().schema() == super::SCHEMA).await;
    for mode in ["a", "b"] {
        let container = json!({"env": {"MODE": mode}, "pullPolicy": "PULL_POLICY_ALWAYS"});
        manager.apply("", &[service_with("web", json!({"container": container}))]).await;
    }
    manager.undo("web", 0).await.expect("rolled back");
    assert!(manager.stored("web").spec.container.image_digest.ends_with('0'));
    manager.send(pruning("", &[volume("data")])).await.expect("pruned");
    manager.undo_stack(2).await.expect("rolled back");
    assert!(manager.stored("web").spec.container.image_digest.ends_with('1'));
    assert_eq!(tag.0.load(Ordering::Relaxed), 2);
}

#[tokio::test(start_paused = true)]
async fn a_job_that_never_succeeded_does_not_count_as_done() {
    let manager = Manager::current().await;
    let runs = || manager.core.state().runs_of(&manager.stored("migrate").id).count();
    for image in ["one", "two"] {
        assert_eq!(manager.apply("", &[job("migrate", image)]).await.objects[0].effects, ["runs once"]);
    }
    for (refused, why) in
        [(manager.undo("migrate", 1).await.map(drop), "its stack"), (manager.undo_stack(0).await.map(drop), "--to")]
    {
        assert!(refused.expect_err(why).message().ends_with(why));
    }
    assert_eq!(manager.undo_stack(1).await.expect("rolled back").objects[0].effects, ["runs once"]);

    manager.send(pruning("", &[volume("data")])).await.expect("pruned");
    manager.apply("", &[service("migrate")]).await;
    let plan = manager.undo_stack(1).await.expect("rolled back");
    assert_eq!(steps(&plan), "Create migrate, Delete migrate, Keep data");
    assert_eq!((plan.objects[0].effects.len(), runs()), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn a_rollback_starts_no_service_whose_migration_never_succeeded() {
    let manager = Manager::current().await;
    for image in ["one", "two"] {
        let web = json!({"name": "web", "container": {"image": image}, "dependsOn": [{"name": "migrate"}]});
        manager.apply("", &[job("migrate", "one"), object(json!({"service": web}))]).await;
    }
    let refusal = manager.undo_stack(0).await.expect_err("refused");
    assert!(refusal.message().contains("it depends on job migrate, which has not succeeded"), "{refusal}");
}
