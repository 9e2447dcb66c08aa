use std::{path::Path, sync::Arc, time::SystemTime};

use futures::{StreamExt as _, stream};
use http_body::{Body as _, Frame};
use http_body_util::{BodyStream, StreamBody};
use tokio::{sync::oneshot, time::timeout};
use tonic::codegen::Bytes;
use warren_pki::{Authority, Credentials, Request as CertificateRequest};
use warren_raft::{Disconnected, Files, Options, Profile, Unobserved};

use super::*;
use crate::{
    clock::Timestamp,
    state::{
        Change, Grant, Machine, Operator,
        fixtures::{apply, founded},
    },
};

fn admin(id: &str, name: &str) -> Operator {
    let (id, name) = (id.into(), name.to_owned());
    Operator {
        id,
        name,
        created_at: Timestamp(1),
        invitation: None,
        grant: Grant::ADMIN,
        expires_at: None,
        session: None,
    }
}

fn with_operator() -> State {
    let mut state = founded();
    let operator = admin("o", "ada");
    apply(&mut state, [Change::CreateOperator(operator)]);
    state
}

#[test]
fn method_options_decide_which_roles_may_call() {
    let state = with_operator();
    let caller = |role, id| Caller::new(&state, role, id, String::new());
    let callers = [
        caller(None, ""),
        caller(Some(Role::Manager), "1"),
        caller(Some(Role::Worker), "n"),
        caller(Some(Role::Admin), "o"),
        caller(Some(Role::Admin), ROOT),
    ];
    for (path, allowed, local) in [
        ("/warren.v1.Cluster/JoinCluster", [true, true, true, true, true], false),
        ("/warren.v1.Cluster/GetClusterInfo", [false, true, true, true, true], true),
        ("/warren.v1.Cluster/EnterManager", [false, true, false, false, false], false),
        ("/warren.v1.Raft/Exchange", [false, true, false, false, false], true),
        ("/warren.v1.Nodes/RegisterNode", [false, false, true, false, true], false),
        ("/warren.v1.Dispatcher/Session", [false, false, true, false, true], false),
        ("/warren.v1.Services/CreateService", [false, false, false, true, true], false),
        ("/warren.v1.Lock/Unlock", [false, false, false, true, true], true),
        ("/warren.v1.Services/NoSuchMethod", [false, false, false, true, true], false),
        ("/grpc.health.v1.Health/Check", [true, true, true, true, true], true),
        ("/grpc.health.v1.Health/Watch", [false, true, true, true, true], true),
    ] {
        assert_eq!(callers.each_ref().map(|caller| may(caller, path)), allowed, "{path}");
        assert_eq!(is_local(path), local, "{path}");
    }
    // Only the methods with which one gets a certificate need none.
    let of_anyone = Method::ALL.iter().filter(|method| method.access == Access::Anyone);
    assert_eq!(
        of_anyone.map(|method| method.path).collect::<Vec<_>>(),
        ["/warren.v1.Cluster/JoinCluster", "/warren.v1.SignIn/BeginSignIn", "/warren.v1.SignIn/CompleteSignIn"]
    );
}

#[tokio::test]
async fn revoked_streams_end_even_if_the_client_stalls() {
    let (held, dropped) = oneshot::channel::<()>();
    let endless = stream::repeat_with(move || {
        let _ = &held;
        Ok::<_, Status>(Frame::data(Bytes::from_static(b"more")))
    });
    let (end, over) = oneshot::channel::<()>();
    let over = async {
        let _ = over.await;
        Status::permission_denied("out")
    };
    let body = Body::new(StreamBody::new(endless));
    let response = until_over(Box::pin(over), Response::new(body));
    tokio::time::sleep(Duration::from_millis(10)).await;
    end.send(()).expect("it is waited for");
    let gone = tokio::time::timeout(Duration::from_secs(30), dropped).await.expect("what was being read is gone");
    assert!(gone.is_err());
    let told: Vec<_> = BodyStream::new(response.into_body()).collect().await;
    let last = told.last().and_then(|last| last.as_ref().ok()).and_then(Frame::trailers_ref).expect("trailers");
    assert_eq!(last.get("grpc-status"), Some(&HeaderValue::from_static("7")));
}

#[tokio::test]
async fn error_responses_consist_of_headers_only() {
    let never = Box::pin(future::pending());
    let answer = until_over(never, Status::not_found("there is no such thing").into_http());
    assert!(answer.body().is_end_stream());
    assert_eq!(answer.headers().get("grpc-status"), Some(&HeaderValue::from_static("5")));
}

#[test]
fn a_forwarded_call_keeps_its_callers_identity() {
    let state = with_operator();
    for role in [None, Some(Role::Manager), Some(Role::Worker), Some(Role::Admin)] {
        let caller = Caller::new(&state, role, "o", "[::1]:1".to_owned());
        assert_eq!(Caller::from_header(&state, &caller.to_header()), Some(caller.clone()));
        assert_eq!(caller.actor().id, if role == Some(Role::Admin) { "ada" } else { "o" });
    }
    assert_eq!(Caller::from_header(&state, "king|x|y"), None);
    assert_eq!(Caller::from_header(&state, ""), None);
}

/// Credentials of a manager, signed by an authority of its own.
fn credentials() -> Credentials {
    let authority = Authority::generate("cluster", SystemTime::now()).expect("an authority");
    let request = CertificateRequest::new().expect("a request");
    let identity = Identity { cluster: "cluster".to_owned(), role: Role::Manager, id: "1".to_owned() };
    let day = Duration::from_secs(24 * 3600);
    let certificate = authority.sign(request.pem(), &identity, SystemTime::now(), day).expect("signed");
    Credentials::new(&request.key_pem(), &certificate, authority.certificate_pem()).expect("credentials")
}

/// A front with this state, on a manager that has no leader.
async fn front(directory: &Path, state: State) -> (Front, Node, watch::Sender<State>) {
    let options = Options {
        id: 1,
        address: "elsewhere:1".to_owned(),
        profile: Profile::Lan,
        snapshot_after: 1000,
        snapshot_after_bytes: 1 << 20,
    };
    let files = Arc::new(Files::new(directory));
    let (machine, _) = Machine::new();
    let follower = Node::join(&options, files, Box::new(machine), Arc::new(Disconnected), Arc::new(Unobserved)).await;
    let follower = follower.expect("starts");
    let (news, state) = watch::channel(state);
    (Front::new(follower.clone(), state, Peers::new(credentials())), follower, news)
}

#[tokio::test]
async fn a_removed_operator_is_disconnected() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut state = with_operator();
    let (front, follower, news) = front(directory.path(), state.clone()).await;
    let mut out = front.until_removed(vec![(Role::Admin, "o".to_owned())]);
    assert!(timeout(Duration::from_millis(50), &mut out).await.is_err(), "they are a member");
    let other = admin("p", "bob");
    apply(&mut state, [Change::CreateOperator(other)]);
    news.send_replace(state.clone());
    assert!(timeout(MEMBERS_CHECK_DELAY * 2, &mut out).await.is_err(), "it is about somebody else");
    apply(&mut state, [Change::DeleteOperator { id: "o".into() }]);
    news.send_replace(state);
    let why = timeout(MEMBERS_CHECK_DELAY * 30, &mut out).await.expect("turned out");
    assert_eq!(why.message(), "you were removed from this cluster");
    follower.shutdown().await;
}

#[tokio::test]
async fn a_recently_admitted_operator_is_not_rejected() {
    let directory = tempfile::tempdir().expect("a directory");
    let (front, follower, news) = front(directory.path(), founded()).await;
    let mut api =
        front.layer(tower::service_fn(async |_: Request<Body>| Ok::<_, Status>(Response::new(Body::empty()))));
    let mut call = |id: &str| {
        // Any manager answers this method itself.
        let mut request = Request::new(Body::empty());
        *request.uri_mut() = "/warren.v1.Cluster/GetClusterInfo".parse().expect("a path");
        let identity = Identity { cluster: "cluster".to_owned(), role: Role::Admin, id: id.to_owned() };
        let peer = Peer { address: ([127, 0, 0, 1], 1).into(), identity: Some(identity) };
        request.extensions_mut().insert(peer);
        api.call(request)
    };
    let refused = |response: &Response<Body>| response.headers().get("grpc-status").is_some();
    let (early, ()) = tokio::join!(call("o"), async {
        tokio::time::sleep(Duration::from_millis(50)).await;
        news.send_replace(with_operator());
    });
    assert!(!refused(&early.expect("answered")));
    let stranger = call("p").await.expect("answered");
    assert_eq!(stranger.headers().get("grpc-status"), Some(&HeaderValue::from_static("7")));
    follower.shutdown().await;
}
