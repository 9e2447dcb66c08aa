//! Plants a marker wherever people put passwords, and looks for it in the bytes of all that a viewer can read.

use std::collections::BTreeSet;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use serde_json::{Value, json};
use tower::ServiceExt as _;
use warren_proto::{
    Method,
    v1::{containers_client::ContainersClient, stacks_client::StacksClient},
};

use super::{roles::message, *};

const CANARY: &str = "c4n4ry";

/// Returns objects of all kinds. Each version has other passwords, so that revisions differ in them.
fn objects(version: u32) -> Value {
    let secret = format!("{CANARY}{version}");
    let (map, path) = (json!({"x-key": secret}), format!("/?key={secret}"));
    let container = |check: Value| {
        json!({
            "image": format!("app:{version}"), "pullPolicy": "PULL_POLICY_NEVER", "healthCheck": check,
            "command": [secret], "args": ["--requirepass", secret], "env": {"PASSWORD": secret, "a.b[0]": secret},
            "secrets": [{"source": "password"}], "configs": [{"source": "settings"}],
        })
    };
    let certified = rcgen::generate_simple_self_signed(["example.com".to_owned()]).expect("a certificate");
    let [data, certificate, key] =
        [&secret, &certified.cert.pem(), &certified.signing_key.serialize_pem()].map(|it| BASE64_STANDARD.encode(it));
    let changes = json!({"set": map, "add": {"x-other": secret}});
    json!([
        {"secret": {"name": "password", "data": data}},
        {"secret": {"name": "settings", "data": data, "kind": "SECRET_KIND_CONFIG"}},
        {"certificate": {"name": "site", "certificate": certificate, "privateKey": key}},
        {"volume": {"name": "data", "driverOptions": {"type": "nfs", "device": ":/a", "o": format!("addr=192.0.2.1,{CANARY}")}}},
        {"service": {"name": "web", "container": container(json!({"http": {"port": 80, "path": path, "headers": map}}))}},
        {"service": {"name": "db", "container": container(json!({"exec": {"command": ["ping", secret]}}))}},
        {"service": {"name": "cache", "container": container(json!({"image": {"command": ["ping", secret]}}))}},
        {"service": {"name": "migrate", "job": {}, "container": container(Value::Null)}},
        {"ingress": {
            "name": "front", "requestHeaders": changes, "responseHeaders": changes,
            "forwardAuth": {"serviceName": "web", "port": 80, "path": path},
            "errorPages": [{"codes": [500], "body": secret}],
            "rules": [{"paths": [{"headers": map, "query": map, "respond": {"body": secret}}]}],
        }},
    ])
}

/// Returns the body of a successful response; of an endless one, the part up to `shown`.
async fn read(channel: &Channel, path: &str, request: &[u8], shown: &str) -> String {
    let length = u32::try_from(request.len()).expect("short").to_be_bytes();
    let body = tonic::body::Body::new(Full::new(Bytes::from([&[0][..], &length, request].concat())));
    let request = http::Request::post(path).header("content-type", "application/grpc");
    let request = request.header("warren-show-values", "1").body(body).expect("valid");
    let (head, mut body) = channel.clone().oneshot(request).await.expect("answered").into_parts();
    let (mut status, mut text) = (Status::from_header_map(&head.headers), String::new());
    let is_endless = path.ends_with("/WatchContainers") || path.ends_with("/StreamStats");
    while status.is_none() && !(is_endless && text.contains(shown)) {
        let frame = tokio::time::timeout(Duration::from_secs(60), body.frame()).await.expect(path);
        let frame = frame.expect("a status comes last").expect("readable");
        text.extend(frame.data_ref().map(|data| String::from_utf8_lossy(data)));
        status = frame.trailers_ref().and_then(Status::from_header_map);
    }
    assert!(status.as_ref().is_none_or(|status| status.code() == Code::Ok), "{path}: {status:?}");
    assert!(text.contains(shown), "{path} lacks {shown:?}: {text:?}");
    text
}

/// Makes the name of a method, an encoded request, and a text that a viewer must find in the response.
macro_rules! cases {
    ($($request:ident $fields:tt => $shown:literal,)*) => {
        [$((
            <v1::$request as prost::Name>::NAME.strip_suffix("Request").expect("named after its method"),
            message::<v1::$request>(json!($fields)).encode_to_vec(),
            $shown,
        )),*]
    };
}

#[tokio::test]
async fn no_response_to_a_viewer_contains_a_password() {
    let leader = Manager::start().await;
    let (viewer, admin) = (leader.log_in_as("viewer", &[]).await, leader.dial(&leader.log_in("ada").await));
    for version in [1, 2] {
        let request: v1::ApplyRequest = message(json!({"objects": objects(version)}));
        StacksClient::new(admin.clone()).apply(request).await.expect("applied");
    }
    let (node, _) = leader.join().await;
    let request: v1::RegisterNodeRequest = message(json!({"nodeId": node, "description": {"hostname": "edge"}}));
    NodesClient::new(leader.root()).register_node(request).await.expect("registered");
    let follower = leader.add_follower(&viewer).await;
    let request = v1::WatchContainersRequest { service: "web".to_owned(), ..Default::default() };
    let mut watch = ContainersClient::new(admin.clone()).watch_containers(request).await.expect("allowed").into_inner();
    watch.message().await.expect("the service gets a container");
    drop(watch);

    let key = CertificateRequest::new().expect("a key");
    let with_passwords = cases![
        GetServiceRequest {"service": "web"} => "PASSWORD",
        ListServicesRequest {} => "cache",
        GetRolloutRequest {"service": "web"} => "app:2",
        ListServiceRevisionsRequest {"service": "web"} => "spec.container.env[\"PASSWORD\"]",
        ListStackRevisionsRequest {"stack": "default"} => "app:1",
        ExportStackRequest {"stack": "default"} => "settings",
        GetJobRequest {"job": "migrate"} => "PASSWORD",
        ListJobsRequest {} => "migrate",
        GetContainerRequest {"container": "web-1"} => "PASSWORD",
        ListContainersRequest {} => "PASSWORD",
        WatchContainersRequest {} => "settings",
        GetSecretByNameRequest {"secret": "settings", "kind": "SECRET_KIND_CONFIG"} => "settings",
        GetVolumeByNameRequest {"volume": "data"} => "nfs",
        ListVolumesRequest {} => "nfs",
        GetIngressRequest {"ingress": "front"} => "x-key",
        ListIngressesRequest {} => "front",
    ];
    let others = cases![
        GetSecretByNameRequest {"secret": "password"} => "password",
        ListSecretsRequest {"kind": "SECRET_KIND_CONFIG"} => "settings",
        GetTlsCertificateRequest {"certificate": "site"} => "example.com",
        ListTlsCertificatesRequest {} => "site",
        GetStackRequest {"stack": "default"} => "web",
        ListStacksRequest {} => "web",
        StreamEventsRequest {} => "service.updated",
        GetClusterHealthRequest {} => "web",
        ListProblemsRequest {} => "web",
        ListIncidentsRequest {} => "",
        GetClusterInfoRequest {} => "127.0.0.1",
        GetRevisionRequest {} => "",
        GetCallerRequest {} => "viewer",
        RequestCertificateRequest {"certificateRequest": key.pem()} => "CERTIFICATE",
        ConfirmAuthoritiesRequest {} => "",
        GetNodeRequest {"node": "edge"} => "edge",
        ListNodesRequest {} => "edge",
        ListImagesRequest {} => "",
        ListBackupsRequest {} => "",
        StreamLogsRequest {"service": "web"} => "",
        StreamStatsRequest {} => "",
        GetFindingsRequest {} => "",
        GetHistoryRequest {"service": "web"} => "",
        GetServiceMapRequest {} => "",
        ListServiceUsageRequest {} => "",
        CompareRevisionsRequest {"service": "web"} => "",
    ];
    let of_viewers = || Method::ALL.iter().filter(|it| it.role == v1::OperatorRole::Viewer).map(|it| it.path);
    let path = |name| of_viewers().find(|path| path.rsplit('/').next() == Some(name)).expect(name);
    for (name, request, shown) in &with_passwords {
        assert!(read(&admin, path(*name), request, shown).await.contains(CANARY), "{name} hides values from an admin");
    }
    let mut untested: BTreeSet<_> = of_viewers().collect();
    // It needs an outage of real containers, and has no field of a spec.
    untested.remove(path("GetIncident"));
    // These concern only the caller's own sessions.
    untested.retain(|path| !path.starts_with("/warren.v1.SignIn/"));
    for channel in [leader.dial(&viewer), follower.dial(&viewer)] {
        for (name, request, shown) in with_passwords.iter().chain(&others) {
            let text = read(&channel, path(*name), request, shown).await;
            assert!(!text.contains(CANARY) && !text.contains("PRIVATE KEY"), "{name}: {text:?}");
            untested.remove(path(*name));
        }
    }
    assert!(untested.is_empty(), "add cases for {untested:?}");
    tokio::join!(follower.stop(), leader.stop());
}
