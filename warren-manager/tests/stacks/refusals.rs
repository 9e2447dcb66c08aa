//! What is refused, and how.

use serde_json::json;
use tonic::Code;
use warren_proto::{
    details::Details,
    v1::{self, Cause},
};

use super::{fields, objects::*, request};
use crate::seams::Manager;

#[tokio::test(start_paused = true)]
async fn each_mistake_is_reported_once_and_nothing_is_written() {
    let manager = Manager::current().await;
    manager.apply("prod", &[volume("data")]).await;
    manager.apply("", &[secret("elsewhere", "a")]).await;
    let objects = [
        ingress("site", "a.example", "web"),
        service_with("web", json!({"container": {"secrets": [{"source": "empty"}, {"source": "elsewhere"}]}})),
        secret("empty", ""),
        service_with("first", port(81)),
        service_with("second", port(81)),
        service("first"),
        object(json!({"volume": {"name": "data", "exclusive": true}})),
        object(json!({"external": {"kind": "OBJECT_KIND_CONFIG", "name": "missing"}})),
    ];
    let refused = manager.refused(request("prod", &objects)).await;
    let expected = [
        ("objects[1].spec.container.secrets[1].source", Cause::UnknownReference),
        ("objects[2].data", Cause::Unspecified),
        ("objects[4].spec.ports", Cause::PortTaken),
        ("objects[5].spec.name", Cause::Unspecified),
        ("objects[6].exclusive", Cause::Unspecified),
        ("objects[7].name", Cause::UnknownReference),
    ];
    assert_eq!(refused.iter().map(|it| (it.field.as_str(), it.cause)).collect::<Vec<_>>(), expected);
    assert_eq!(fields(&manager.refused(request("Prod", &[])).await), ["stack"]);
    let empty = v1::ApplyRequest { objects: vec![v1::Object::default()], ..Default::default() };
    assert_eq!(fields(&manager.refused(empty).await), ["objects[0]"]);
}

#[tokio::test(start_paused = true)]
async fn clashes_of_ports_and_hosts_name_both_stacks() {
    let manager = Manager::current().await;
    let objects = |served: &str, requested: &str| {
        [
            service("web"),
            service_with("published", port(81)),
            service_with(
                "local",
                json!({"ports": [{"containerPort": 80, "hostPort": 82, "publishMode": "PUBLISH_MODE_HOST"}]}),
            ),
            ingress("site", served, "web"),
            object(json!({"certificate": {"name": "tls", "hosts": [requested]}})),
        ]
    };
    manager.apply("prod", &objects("a.example", "b.example")).await;
    for objects in [objects("a.example", "b.example"), objects("b.example", "a.example")] {
        let refused = manager.refused(request("staging", &objects)).await;
        assert_eq!(
            fields(&refused),
            [
                "objects[1].spec.ports[0].host_port",
                "objects[2].spec.ports[0].host_port",
                "objects[3].spec.rules[0].host",
                "objects[4].spec.hosts[0]"
            ]
        );
        assert!(refused.iter().all(|it| it.why.contains("prod") && it.why.contains("staging")), "{refused:?}");
    }
    let single = v1::CreateServiceRequest { spec: Some(spec("web", port(81))), ..Default::default() };
    let status = manager.services().create_service(single).await.expect_err("refused");
    assert_eq!((status.code(), Details::of(&status).cause), (Code::AlreadyExists, Cause::PortTaken));
}

#[tokio::test(start_paused = true)]
async fn a_slash_in_a_name_does_not_lead_to_another_stack() {
    let manager = Manager::current().await;
    manager.apply("prod", &[secret("key", "a"), volume("data"), service("web")]).await;
    for object in [
        secret("prod/key", "b"),
        ingress("site", "a.example", "prod/web"),
        object(json!({"external": {"kind": "OBJECT_KIND_VOLUME", "name": "prod/data"}})),
    ] {
        assert_eq!(manager.refused(request("", &[object])).await.len(), 1);
    }
    let objects = vec![volume("prod/data").name(), service("prod/web").name()];
    let request = v1::DeleteObjectsRequest { objects, volumes: true, ..Default::default() };
    manager.stacks().delete_objects(request).await.expect("they are absent");
    assert_eq!(manager.objects("prod").await, "secret key, volume data, service web");
}

#[tokio::test(start_paused = true)]
async fn stacks_do_not_share_an_exclusive_directory() {
    let manager = Manager::current().await;
    let nfs = |device: &str| {
        let options = json!({"type": "nfs", "device": device, "o": "addr=192.0.2.1"});
        [object(json!({"volume": {"name": "data", "exclusive": true, "driverOptions": options}}))]
    };
    manager.apply("prod", &nfs(":/db")).await;
    let refused = manager.refused(request("staging", &nfs("files:/db/"))).await;
    assert!(refused[0].why.contains("stack staging") && refused[0].why.contains("stack prod"), "{refused:?}");
    manager.apply("staging", &nfs(":/other")).await;
}
