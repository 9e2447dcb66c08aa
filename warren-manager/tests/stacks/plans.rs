//! What plans, exports and lists say.

use serde_json::json;
use warren_proto::v1::{self, secrets_client::SecretsClient};

use super::{fields, objects::*, request, steps};
use crate::seams::{Manager, agent, running, until};

#[tokio::test(start_paused = true)]
async fn a_plan_has_changed_fields_and_effects_but_no_secrets() {
    let manager = Manager::current().await;
    tokio::spawn(agent(manager.direct(), "nodea"));
    let proxy = json!({"secrets": [{"source": "key", "onUpdate": "ON_UPDATE_SIGNAL", "signal": "SIGHUP"}]});
    let proxy = service_with("proxy", json!({"container": proxy}));
    manager.apply("prod", &application("a.example")).await;
    manager.apply("", &[secret("key", "one"), volume("data"), uploaded("tls"), database(3, "a"), proxy]).await;
    until("all run", || running(&manager.core) == 3).await;
    let plan = async |objects: &[_]| {
        manager.send(v1::ApplyRequest { dry_run: true, ..request("", objects) }).await.expect("planned").objects
    };

    let replaces = "replaces 3 containers, old one first: it writes to volume data";
    assert_eq!(plan(&[database(2, "a")]).await[0].effects, ["stops 1 container"]);
    let changed = plan(&[database(5, "b")]).await.remove(0);
    assert_eq!(changed.effects, [replaces, "starts 2 containers"]);
    let changes: Vec<_> = changed.changes.iter().map(|it| (it.field.as_str(), it.before(), it.after())).collect();
    assert_eq!(changes, [("spec.replicated.replicas", "3", "5"), ("spec.container.env[\"MODE\"]", "a", "b")]);
    assert_eq!(changed.changes[1].display_name, "spec.env.MODE");

    let rotated = plan(&[secret("key", "two"), uploaded("tls"), database(3, "a")]).await;
    let withheld = |field: &str, name: &str| {
        [v1::FieldChange {
            field: field.to_owned(),
            display_name: name.to_owned(),
            confidential: true,
            ..Default::default()
        }]
    };
    assert_eq!(rotated[0].changes, withheld("data", "spec.data"));
    assert_eq!(rotated[0].effects, ["restarts service db", "signals service proxy"]);
    assert_eq!(rotated[1].changes, withheld("spec.certificate", "spec.certificate"));
    assert_eq!(rotated[2].effects, [replaces]);

    for expected in [["db", "proxy"], ["", ""]] {
        let update = v1::UpdateSecretRequest { secret: "key".to_owned(), data: "two".into(), ..Default::default() };
        let updated = SecretsClient::new(manager.direct()).update_secret(update).await.expect("updated").into_inner();
        assert_eq!([updated.restarted_services.concat(), updated.signalled_services.concat()], expected);
    }
}

#[tokio::test(start_paused = true)]
async fn an_export_applies_unchanged_and_elsewhere_needs_its_secrets() {
    let manager = Manager::current().await;
    let issued = object(json!({"secret": {"name": "issued", "data": "YQ==", "labels": {"acme-directory": "a"}}}));
    manager.apply("prod", &[application("a.example"), vec![issued]].concat()).await;
    let exported = manager.stacks().export_stack(v1::ExportStackRequest { stack: "prod".to_owned() }).await;
    let mut objects: Vec<_> =
        exported.expect("exported").into_inner().objects.into_iter().flat_map(|it| it.spec).collect();
    assert_eq!(manager.send(super::pruning("prod", &objects)).await.expect("applied").revision, 0);

    objects.pop().expect("the ingress, whose host is taken");
    assert_eq!(fields(&manager.refused(request("copy", &objects)).await), ["objects[0].name", "objects[3].name"]);
    manager.apply("copy", &[secret("key", "other"), uploaded("tls")]).await;
    let copied = steps(&manager.apply("copy", &objects).await);
    assert_eq!(copied, "Unchanged key, Create settings, Create data, Unchanged tls, Create db");
}

#[tokio::test(start_paused = true)]
async fn lists_page_through_equal_names_in_different_stacks() {
    let manager = Manager::current().await;
    for stack in ["a-b", "", "a"] {
        manager.apply(stack, &[service("web")]).await;
    }
    for (stack, all_stacks, expected) in [("", false, &[""][..]), ("a", false, &["a"]), ("", true, &["", "a", "a-b"])] {
        let (mut stacks, mut page_token) = (Vec::new(), String::new());
        for _ in expected {
            let request = v1::ListServicesRequest { page_size: 1, page_token, stack: stack.to_owned(), all_stacks };
            let page = manager.services().list_services(request).await.expect("a page").into_inner();
            stacks.extend(page.services.into_iter().map(|service| service.stack));
            page_token = page.next_page_token;
        }
        assert!(stacks == expected && page_token.is_empty(), "{stacks:?}");
    }
    let listed = manager.stacks().list_stacks(v1::ListStacksRequest::default()).await.expect("listed").into_inner();
    assert_eq!(listed.stacks.iter().map(|stack| &stack.name).collect::<Vec<_>>(), ["a", "a-b", "default"]);
}

#[tokio::test(start_paused = true)]
async fn stating_a_default_does_not_change_an_ingress() {
    let manager = Manager::current().await;
    let mut objects = [ingress("site", "a.example", "web"), service("web")];
    manager.apply("", &objects).await;
    let v1::object::Spec::Ingress(spec) = &mut objects[0] else { panic!("not an ingress") };
    spec.set_balancing(v1::Balancing::RoundRobin);
    spec.request_headers = Some(v1::HeaderChanges::default());
    assert_eq!(manager.apply("", &objects).await.revision, 0);
}
