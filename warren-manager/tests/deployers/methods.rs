//! Every method that needs no admin, on the caller's own stack and on another.

use std::collections::BTreeSet;

use futures::{StreamExt as _, stream};
use warren_proto::Method;

use super::*;

/// Methods that select a stack, or with `all_stacks` all of the caller's.
const LISTS: [&str; 8] = [
    "GetFindings",
    "ListContainers",
    "ListIngresses",
    "ListJobs",
    "ListSecrets",
    "ListServices",
    "ListTLSCertificates",
    "ListVolumes",
];
/// Methods about the whole cluster, which leave out other stacks.
const SUMMARIES: [&str; 5] = ["GetClusterHealth", "ListImages", "ListProblems", "ListStacks", "StreamEvents"];
/// Methods that [`super::images`] tests.
const OF_IMAGES: [&str; 4] = ["DeleteImage", "InspectImage", "PushBlob", "PutImage"];
/// Methods that need an outage. The end-to-end tests `monitoring::incidents` have one.
const OF_INCIDENTS: [&str; 2] = ["GetIncident", "ListIncidents"];
/// Methods that concern no stack.
const NEUTRAL: [&str; 10] = [
    "CreateUiLink",
    "SignOut",
    "CheckBlobs",
    "ConfirmAuthorities",
    "GetCaller",
    "GetClusterInfo",
    "GetNode",
    "GetRevision",
    "ListNodes",
    "RequestCertificate",
];
/// Methods that find their object and then fail, with these words, in a cluster without nodes and backups.
const NEED_NODES: [(&str, &str); 7] = [
    ("BackupVolume", "no data"),
    ("Exec", "is not running"),
    ("MoveVolume", "no node"),
    ("RebalanceService", "cannot be rebalanced"),
    ("RestoreVolume", "node"),
    ("RestoreBackup", "backups are off"),
    ("StartBackup", "backups are off"),
];

/// Returns requests about a stack, in an order in which they succeed. `to` turns a name into a reference.
fn cases(stack: &str, to: impl Fn(&str) -> Value) -> Vec<(&'static str, Value)> {
    let (web, container, job, secret, volume) = (to("web"), to("web-1"), to("task"), to("key"), to("data"));
    let (site, certificate) = (to("site"), to("tls"));
    let host = |label: &str| format!("{label}.{stack}.example.com");
    let groups: [(&[&str], Value); 36] = [
        (&LISTS, json!({"stack": stack})),
        (&["GetStack", "ExportStack", "ListStackRevisions", "GetHistory", "GetServiceMap"], json!({"stack": stack})),
        (
            &["ListServiceUsage", "StreamEvents", "StreamLogs", "StreamStats", "WatchContainers"],
            json!({"stack": stack}),
        ),
        (&["GetService", "GetRollout", "GetFindings", "GetHistory", "ListServiceRevisions"], json!({"service": web})),
        (&["ListContainers", "StreamLogs", "StreamStats", "WatchContainers"], json!({"service": web})),
        (&["GetContainer", "StreamLogs"], json!({"container": container})),
        (&["Exec"], json!({"start": {"container": container, "command": ["sh"]}})),
        (&["CreateService"], json!({"stack": stack, "spec": spec("new", json!({}))})),
        (&["CreateJob"], json!({"stack": stack, "spec": spec("once", json!({}))})),
        (&["CreateSecret"], json!({"stack": stack, "name": "new", "data": "AAAA"})),
        (&["CreateVolume"], json!({"stack": stack, "name": "new"})),
        (&["CreateIngress"], json!({"stack": stack, "spec": ingress("new", &host("new"))["ingress"]})),
        (&["CreateTLSCertificate"], json!({"stack": stack, "spec": {"name": "more", "hosts": [host("more")]}})),
        (&["UpdateService"], json!({"service": web, "spec": spec("web", json!({"args": ["2"]}))})),
        (&["SteerDeployment"], json!({"service": web, "action": "DEPLOYMENT_ACTION_PAUSE"})),
        (
            &["CompareRevisions", "RollbackService", "RestartContainers", "RestartService", "RebalanceService"],
            json!({"service": web}),
        ),
        (&["UpdateServiceImage"], json!({"service": web, "image": "demo:2"})),
        (&["ScaleService"], json!({"service": web, "replicas": 2})),
        (&["UpdateSecret"], json!({"secret": secret, "data": "BBBB"})),
        (&["UpdateIngress"], json!({"ingress": site, "spec": ingress("site", &host("moved"))["ingress"]})),
        (&["UpdateTLSCertificate"], json!({"certificate": certificate, "spec": {"name": "tls", "hosts": [host("b")]}})),
        (&["Apply"], json!({"stack": stack, "objects": [service("api", json!({}))], "start_ended": true})),
        (&["RollbackStack"], json!({"stack": stack, "revision": 1})),
        (&["ListBackups", "StartBackup", "RestoreBackup", "CancelBackup"], json!({"stack": stack})),
        (&["RestoreBackup"], json!({"stack": "shop", "from_stack": stack})),
        (&["RestoreBackup"], json!({"stack": "shop", "volumes": [format!("{stack}/data")]})),
        (&["RestoreVolume"], json!({"start": {"volume": volume}})),
        (&["MoveVolume"], json!({"volume": volume, "node": "elsewhere"})),
        (&["GetVolumeByName", "BackupVolume", "DeleteVolume"], json!({"volume": volume})),
        (&["GetJob", "StartJob", "StopJob", "DeleteJob"], json!({"job": job})),
        (&["GetSecretByName", "DeleteSecret"], json!({"secret": secret})),
        (&["GetIngress", "DeleteIngress"], json!({"ingress": site})),
        (&["GetTLSCertificate", "RenewTLSCertificate", "DeleteTLSCertificate"], json!({"certificate": certificate})),
        (&["DeleteService"], json!({"service": web})),
        (&["DeleteObjects"], json!({"stack": stack, "objects": [{"kind": "OBJECT_KIND_SERVICE", "name": "new"}]})),
        (&["DeleteStack"], json!({"stack": stack, "volumes": true})),
    ];
    groups.iter().flat_map(|(methods, request)| methods.iter().map(|method| (*method, request.clone()))).collect()
}

/// Creates an object of each kind, and returns their ids by name.
pub(super) async fn fill(admin: &Client, stack: &str) -> Value {
    let mut job = service("task", json!({}));
    job["service"]["job"] = json!({"suspended": true});
    let objects = [
        service("web", json!({})),
        job,
        json!({"secret": {"name": "key", "data": "AAAA"}}),
        json!({"volume": {"name": "data"}}),
        json!({"certificate": {"name": "tls", "hosts": [format!("tls.{stack}.example.com")]}}),
        ingress("site", &format!("{stack}.example.com")),
    ];
    let plan = admin.apply(stack, &objects).await.expect("applied");
    let planned = plan[0]["objects"].as_array().expect("objects").iter();
    let mut ids: Value = planned.map(|it| (it["name"].as_str().expect("a name"), it["id"].clone())).collect();
    let container = || json!({"container": format!("{stack}/web-1")});
    until("it has a container", async || admin.call("GetContainer", container()).await.is_ok()).await;
    ids["web-1"] = admin.get("GetContainer", container()).await["container"]["id"].take();
    ids
}

#[test]
fn every_method_that_needs_no_admin_has_a_case() {
    let open = Method::ALL.iter().filter(|it| matches!(it.role, OperatorRole::Viewer | OperatorRole::Deployer));
    let open: BTreeSet<_> = open.filter_map(|it| it.path.rsplit('/').next()).collect();
    let tested = cases("shop", |name| json!(name)).into_iter().map(|(method, _)| method);
    let tested: BTreeSet<_> = tested.chain(SUMMARIES).chain(OF_IMAGES).chain(OF_INCIDENTS).chain(NEUTRAL).collect();
    assert_eq!(open.symmetric_difference(&tested).next(), None);
}

#[tokio::test]
async fn a_deployer_can_call_every_method_on_its_stack() {
    let Cluster { admin, deployer, .. } = &Cluster::start().await;
    for by_id in [false, true] {
        let ids = fill(admin, "shop").await;
        let reference = |name: &str| if by_id { ids[name].clone() } else { json!(format!("shop/{name}")) };
        for (method, request) in cases("shop", reference) {
            let Err(status) = deployer.call(method, request).await else { continue };
            let needs_node = NEED_NODES.iter().any(|(own, words)| *own == method && status.message().contains(words));
            assert!(needs_node && status.code() != Code::PermissionDenied, "{method}: {status}");
        }
        assert_fails(
            deployer.call("GetService", json!({"service": reference("web")})).await,
            Code::NotFound,
            "no service",
        );
    }
}

#[tokio::test]
async fn another_stack_is_refused_by_name_id_and_prefix() {
    let Cluster { admin, deployer, .. } = &Cluster::start().await;
    let refusals = async |cases: Vec<(&'static str, Value)>| {
        let calls = stream::iter(cases)
            .map(|(method, request)| async move { (method, deployer.call(method, request).await.expect_err(method)) });
        calls.buffered(16).collect::<Vec<_>>().await
    };
    for stack in ["rival", "default"] {
        let ids = fill(admin, stack).await;
        let id = |name: &str| ids[name].as_str().expect("an id");
        let export = async || admin.get("ExportStack", json!({"stack": stack})).await;
        let before = export().await;
        let named = [
            cases(stack, |name| json!(format!("{stack}/{name}"))),
            cases(stack, |name| json!(format!("{stack}/{}", &id(name)[..12]))),
            // What does not exist gets the same answer.
            cases(stack, |_| json!(format!("{stack}/absent"))),
        ];
        for (method, status) in refusals(named.concat()).await {
            let expected = format!("you have no access to stack {stack}, only to shop");
            assert_eq!((status.code(), status.message()), (Code::PermissionDenied, &*expected), "{method}");
        }
        let by_id = [
            cases(stack, |name| json!(id(name))),
            cases(stack, |name| json!(format!("shop/{}", id(name)))),
            cases(stack, |name| json!(format!("shop/{}", &id(name)[..12]))),
            cases(stack, |name| json!(format!("shop/{stack}/{name}"))),
        ];
        let by_id = by_id.concat().into_iter().filter(|(_, request)| request["stack"].is_null());
        for (method, status) in refusals(by_id.collect()).await {
            assert!(status.code() == Code::NotFound && !status.message().contains("no node"), "{method}: {status}");
        }
        assert_eq!(export().await, before);
    }
}

#[tokio::test]
async fn all_stacks_means_those_of_the_caller() {
    let Cluster { host, admin, deployer, .. } = &Cluster::start().await;
    let viewer = &Client::log_in(host, OperatorRole::Viewer, "shop").await;
    for stack in ["shop", "rival"] {
        admin.push(&format!("localhost/{stack}/web"), stack).await.expect("pushed");
        fill(admin, stack).await;
    }
    let lists = LISTS.map(|method| (method, json!({"all_stacks": true})));
    for (method, request) in lists.into_iter().chain(SUMMARIES.map(|method| (method, json!({})))) {
        let text = async |client: &Client| client.call(method, request.clone()).await.expect(method).to_string();
        until(method, async || text(admin).await.contains("rival")).await;
        for client in [deployer, viewer] {
            let seen = text(client).await;
            assert!(seen.contains("shop") && !seen.contains("rival"), "{method}: {seen}");
        }
    }
}

#[tokio::test]
async fn objects_cannot_name_another_stack() {
    let Cluster { admin, deployer, .. } = &Cluster::start().await;
    let ids = fill(admin, "rival").await;
    for (key, data, web) in [(&json!("rival/key"), "rival/data", "rival/web"), (&ids["key"], "data", "web")] {
        let objects = [
            service("api", json!({"secrets": [{"source": key, "target": "key"}]})),
            service("api", json!({"registrySecret": key})),
            service("api", mounting(data)),
            service("api", json!({"network": "NETWORK_MODE_NONE", "networkOf": web})),
            json!({"ingress": {"name": "in", "tcp": {"port": 5000, "backends": [{"serviceName": web, "port": 80}]}}}),
        ];
        for object in objects {
            assert_fails(deployer.apply("shop", &[object]).await, Code::InvalidArgument, "objects[0].spec");
        }
    }
    let volume = json!({"volume": {"name": "planted", "stack": "rival"}});
    let secret = json!({"secret": {"name": "planted", "stack": "rival", "data": "AAAA"}});
    deployer.apply("shop", &[volume, secret]).await.expect("applied to its own stack");
    assert!(!admin.get("GetStack", json!({"stack": "rival"})).await.to_string().contains("planted"));
}
