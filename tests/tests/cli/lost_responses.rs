//! Commands whose change is made, but whose response never arrives.

use std::{
    collections::HashSet,
    fs, io,
    process::Command,
    sync::{Arc, Mutex},
};

use axum::{body::Body, extract::Request, response::Response};
use tokio::{net::UnixListener, runtime::Runtime};
use tokio_stream::wrappers::UnixListenerStream;
use tonic::{
    Status,
    client::GrpcService as _,
    transport::{Channel, Server},
};
use warren_pki::Dialer;
use warren_proto::{Method, v1::OperatorRole};
use warren_tests::{Cli, World, cluster::login_arguments, image_name};

/// Stands where a follower would: forwards each call to the manager, and loses the first response to each change.
struct LossyProxy {
    address: String,
    _runtime: Runtime,
}

impl LossyProxy {
    /// Starts it. With `refusal`, it answers repeated requests itself.
    fn start(world: &World, refusal: Option<Status>) -> Self {
        let runtime = Runtime::new().expect("a runtime");
        let _entered = runtime.enter();
        let manager = Dialer::socket(world.manager_address().trim_start_matches("unix://")).expect("a path").lazy();
        let seen = Arc::new(Mutex::new(HashSet::new()));
        let router = axum::Router::new().fallback(move |request: Request| async move {
            let (head, body) = request.into_parts();
            let method = Method::of(head.uri.path()).expect("a method");
            let body = axum::body::to_bytes(body, usize::MAX).await.expect("a request");
            let response = forward(manager, Request::from_parts(head, Body::from(body.clone()))).await;
            if method.role == OperatorRole::Viewer || method.path.contains("/Get") {
                return response;
            }
            let mut seen = seen.lock().expect("not poisoned");
            if !seen.insert((method.path, body)) {
                return refusal.map_or(response, Status::into_http);
            }
            // In turns, the leader dies before its response and in the middle of it.
            match seen.len() % 2 {
                0 => Status::unavailable("the leader does not answer").into_http(),
                _ => {
                    response.map(|_| Body::from_stream(tokio_stream::once(Err::<Vec<u8>, _>(io::Error::other("lost")))))
                }
            }
        });
        let socket = world.path("proxy.sock");
        let incoming = UnixListenerStream::new(UnixListener::bind(&socket).expect("a free path"));
        runtime.spawn(Server::builder().add_routes(router.into()).serve_with_incoming(incoming));
        Self { address: format!("unix://{}", socket.display()), _runtime: runtime }
    }
}

impl Cli for LossyProxy {
    fn warren_command(&self) -> Command {
        let mut command = World::binary("warren");
        command.args(["--manager", &self.address]);
        command
    }
}

async fn forward(mut manager: Channel, request: Request) -> Response {
    std::future::poll_fn(|context| manager.poll_ready(context)).await.expect("it runs");
    manager.call(request.map(tonic::body::Body::new)).await.expect("it answers").map(Body::new)
}

#[test]
fn each_change_is_made_once_and_reported_as_made() {
    let world = World::with_warren("lost-responses");
    let proxy = LossyProxy::start(&world, None);
    let events =
        |kind: &str| world.warren(&["events", "--all-stacks", "--type", kind]).succeeded().matches(kind).count();
    let image = image_name();
    let version = |name: &str| {
        let spec = format!("{{image: {image:?}, replicas: 0, env: {{VERSION: {name}}}}}");
        format!("{{apiVersion: warren.io/v1, kind: Service, metadata: {{name: web, stack: shop}}, spec: {spec}}}")
    };
    assert_eq!(proxy.apply(&version("good"), &[]).succeeded(), "service web created\n");
    assert_eq!(proxy.apply(&version("bad"), &[]).succeeded(), "service web updated\n");
    let rolled_back = proxy.warren_line("stack rollback shop").succeeded();
    assert_eq!(rolled_back, "service web updated\nstack shop rolled back to revision 1\n");
    assert!(world.warren_line("export --stack shop").succeeded().contains("good"));

    let value = world.path("value").display().to_string();
    fs::write(&value, "secret").expect("writable");
    for (command, event) in [
        ("service rollback shop/web", "service.updated"),
        ("service restart shop/web", "service.updated"),
        ("stack rm shop", "service.deleted"),
        (&format!("service create api --image {image} --replicas 0"), "service.created"),
        ("service update api --env A=1", "service.updated"),
        ("service rm api", "service.deleted"),
        (&format!("job run --name report --schedule @yearly {image} -- true"), "job.created"),
        ("job start report --detach", "job.requested"),
        ("job rm report", "job.deleted"),
        (&format!("secret create key {value}"), "secret.created"),
        ("secret rm key", "secret.deleted"),
        ("volume create data", "volume.created"),
        ("volume rm data", "volume.deleted"),
        ("cluster autolock on", "cluster.locked"),
        ("cluster unlock-key --rotate", "cluster.locked"),
        ("node cordon node-1", "node.cordoned"),
        ("node rm node-1 --force", "node.removed"),
    ] {
        let before = events(event);
        let _ = proxy.warren_line(command).succeeded();
        assert_eq!(events(event), before + 1, "{command}");
    }

    let invitation = proxy.warren_line("operator create ada").succeeded();
    let mut login = World::binary("warren");
    let _ = World::run(login.args(login_arguments(&invitation)).arg("--identity").arg(world.path("ada"))).succeeded();
    let _ = proxy.warren_line("operator rm ada").succeeded();
    let _ = proxy.warren_line("cluster ca rotate").succeeded();
}

#[test]
fn an_error_after_a_lost_response_says_that_the_change_may_have_been_made() {
    let mut world = World::empty("lost-then-refused");
    world.start_manager();
    let proxy = LossyProxy::start(&world, Some(Status::permission_denied("your access has expired")));
    let said = proxy.warren_line("volume create data").failed(6);
    assert!(said.contains("your access has expired; the change may have been made"), "{said}");
}
