//! The gateway, over HTTP.

mod support;

use std::{fs, io::Write as _, time::Duration};

use flate2::{Compression, write::GzEncoder};
use http_body_util::BodyExt as _;
use tonic::Code;

use crate::support::{Fixture, MESSAGE, READ, bytes, code, soon, text};

#[tokio::test]
async fn a_link_works_once_and_expires() {
    let Fixture { browser, links, .. } = Fixture::start().await;
    let link = links.issue();
    for wrong in ["/#token=", &link[..link.len() - 1]] {
        assert_eq!(browser.redeem(wrong).await.status(), 401);
    }
    assert_eq!(browser.redeem(&link.repeat(30)).await.status(), 413);
    let response = browser.redeem(&link).await;
    let cookie = response.headers()["set-cookie"].to_str().expect("ASCII");
    assert!(cookie.ends_with("; Max-Age=3600; Path=/; HttpOnly; SameSite=Strict"), "{cookie}");
    assert_eq!(browser.redeem(&link).await.status(), 401);

    let brief = Fixture::with(|options| options.link_ttl = Duration::ZERO).await.expect("a free port");
    assert_eq!(brief.browser.redeem(&brief.links.issue()).await.status(), 401);
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_link_in_the_process_list_works_only_for_its_user() {
    use std::os::unix::fs::MetadataExt as _;

    let Fixture { browser, links, pages, .. } = Fixture::start().await;
    let user = pages.path().metadata().expect("it exists").uid();
    assert_eq!(browser.redeem(&links.issue_for(user + 1)).await.status(), 401);
    assert_eq!(browser.redeem(&links.issue_for(user)).await.status(), 200);
}

#[tokio::test]
async fn calls_need_the_cookie_and_the_key_of_one_session() {
    let gateway = Fixture::start().await;
    let (own, other) = (gateway.session().await, gateway.session().await);
    for browser in [own.without("cookie"), own.without("warren-session-key"), own.with("cookie", other.cookie())] {
        assert_eq!(browser.call(READ).await.status(), 401);
        assert_eq!(browser.send("DELETE", "/session", b"").await.status(), 401);
    }
    assert!(gateway.calls.is_empty());
    let crowded = format!("city=Zürich; {}; {}; flag", other.cookie(), own.cookie());
    assert_eq!(own.with("cookie", &crowded).call(READ).await.status(), 200);
}

#[tokio::test]
async fn foreign_hosts_and_origins_are_refused() {
    let gateway = Fixture::start().await;
    let (own, link) = (gateway.session().await, gateway.links.issue());
    for host in ["example.test", "localhost.example.test:80", "127.0.0.1:80@example.test", "app.localhost", ""] {
        assert_eq!(own.at(host).get("/").await.status(), 403, "{host}");
        assert_eq!(own.at(host).redeem(&link).await.status(), 403, "{host}");
    }
    let origins = ["http://example.test", "http://127.0.0.1:1", "null", &format!("https://{}", own.address)];
    for browser in origins.map(|origin| own.with("origin", origin)).into_iter().chain([own.without("origin")]) {
        assert_eq!(browser.call(READ).await.status(), 403, "{:?}", browser.headers);
        assert_eq!(browser.redeem(&link).await.status(), 403);
        assert_eq!(browser.send("DELETE", "/session", b"").await.status(), 403);
    }
    assert!(gateway.calls.is_empty());
    assert_eq!(own.redeem(&link).await.status(), 200);
}

#[tokio::test]
async fn tunnels_from_other_ports_work_and_have_their_own_cookies() {
    let gateway = Fixture::start().await;
    for (host, port) in [("localhost:9090", 9090), ("[::1]:9091", 9091), ("127.0.0.1", 80)] {
        let browser = gateway.browser.at(host).log_in(&gateway.links.issue()).await;
        assert!(browser.cookie().starts_with(&format!("warren-session-{port}=")), "{}", browser.cookie());
        assert_eq!(browser.call(READ).await.status(), 200);
    }
}

#[tokio::test]
async fn a_second_gateway_takes_another_port_and_shares_nothing() {
    let first = Fixture::start().await;
    let port = first.browser.address.port();
    assert!(Fixture::with(|options| options.port = port).await.is_err());
    let second = Fixture::with(|options| (options.port, options.falls_back) = (port, true)).await.expect("a port");
    assert!(second.browser.address.ip().is_loopback());
    assert_eq!(second.browser.redeem(&first.links.issue()).await.status(), 401);
    let (one, two) = (first.session().await, second.session().await);
    assert_ne!(one.cookie().split('=').next(), two.cookie().split('=').next());
}

#[tokio::test]
async fn streams_end_with_their_session() {
    let mut gateway = Fixture::start().await;
    let (browser, other) = (gateway.session().await, gateway.session().await);
    let mut response = browser.call(READ).await;
    let stream = gateway.next_call().await.begin(MESSAGE);
    soon(response.frame()).await.expect("a message").expect("readable");
    assert_eq!(browser.send("DELETE", "/session", b"").await.status(), 204);
    assert_eq!(code(response).await, Code::Unauthenticated);
    soon(stream.closed()).await;
    assert_eq!([browser.call(READ).await.status(), other.call(READ).await.status()], [401, 200]);

    let brief = Fixture::with(|options| options.session_ttl = Duration::from_secs(3)).await.expect("a free port");
    let browser = brief.session().await;
    assert_eq!(code(browser.call(READ).await).await, Code::Unauthenticated);
    assert_eq!(browser.call(READ).await.status(), 401);
}

#[tokio::test]
async fn the_manager_gets_the_message_and_no_header_of_the_browser() {
    let mut gateway = Fixture::start().await;
    let response = gateway.session().await.with("user-agent", "Mozilla").with("x-caller", "root").call(READ).await;
    let mut call = gateway.next_call().await;
    let mut names: Vec<_> = call.request.headers().keys().map(http::HeaderName::as_str).collect();
    names.sort_unstable();
    assert_eq!(names, ["content-type", "te", "user-agent", "warren-show-values"]);
    assert!(call.request.headers()["user-agent"].as_bytes().starts_with(b"tonic"));
    assert_eq!(call.request.uri().path(), READ);
    assert_eq!(call.request.body_mut().collect().await.expect("a body").to_bytes(), MESSAGE);

    // An empty message, and one above gRPC's usual limit.
    let answer = [&[0; 6][..], &(5u32 << 20).to_be_bytes(), &vec![7; 5 << 20]].concat();
    call.finish(&answer, Code::Ok);
    assert_eq!(bytes(response).await.strip_prefix(&answer[..]), Some(&b"\x80\0\0\0\x0fgrpc-status:0\r\n"[..]));
}

#[tokio::test]
async fn other_methods_are_not_forwarded() {
    let gateway = Fixture::start().await;
    let browser = gateway.session().await;
    for method in ["Services/CreateService", "Operators/CreateOperator", "Cluster/RequestCertificate", "No/Such"] {
        assert_eq!(code(browser.call(&format!("/warren.v1.{method}")).await).await, Code::PermissionDenied);
    }
    assert!(gateway.calls.is_empty());
}

#[tokio::test]
async fn calls_are_cancelled_when_the_browser_leaves() {
    let mut gateway = Fixture::start().await;
    let browser = gateway.session().await;
    let response = browser.call(READ).await;
    let mut unanswered = gateway.next_call().await;
    drop(response);
    soon(unanswered.response.closed()).await;

    let mut response = browser.call(READ).await;
    let idle = gateway.next_call().await.begin(MESSAGE);
    soon(response.frame()).await.expect("a message").expect("readable");
    drop(response);
    soon(idle.closed()).await;
}

#[tokio::test]
async fn when_a_manager_dies_only_unanswered_reads_are_repeated() {
    let mut gateway = Fixture::start().await;
    let browser = gateway.session().await;
    let response = browser.call(READ).await;
    let lost = gateway.next_call().await;
    lost.manager.cancel();
    gateway.next_call().await.finish(MESSAGE, Code::NotFound);
    assert_eq!(code(response).await, Code::NotFound);

    let mut response = browser.call(READ).await;
    let call = gateway.next_call().await;
    let manager = call.manager.clone();
    let _stream = call.begin(&[MESSAGE, &MESSAGE[..7]].concat());
    assert_eq!(soon(response.frame()).await.expect("a frame").expect("readable").into_data().expect("data"), MESSAGE);
    manager.cancel();
    assert_eq!(code(response).await, Code::Unavailable);

    let response = browser.call("/warren.v1.Deployments/RollbackService").await;
    let lost = gateway.next_call().await;
    lost.manager.cancel();
    assert_eq!(code(response).await, Code::Unavailable);
    assert!(gateway.calls.is_empty());
}

#[tokio::test]
async fn pages_are_compressed_cached_and_confined() {
    let Fixture { browser, pages, .. } = Fixture::start().await;
    assert!(text(browser.get("/").await).await.contains("cargo xtask build-ui"));
    fs::create_dir(pages.path().join("assets")).expect("writable");
    let write = |path: &str, content: &str| {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(content.as_bytes()).expect("writable");
        let compressed = encoder.finish().expect("writable");
        fs::write(pages.path().join(path), &compressed).expect("writable");
        compressed
    };
    write("index.html.gz", "page");
    let compressed = write("assets/main-A1.js.gz", "script");

    let script = browser.with("accept-encoding", "br, gzip;q=0.5").get("/assets/main-A1.js").await;
    let headers = ["content-encoding", "content-type", "cache-control"].map(|name| &script.headers()[name]);
    assert_eq!(headers, ["gzip", "text/javascript; charset=utf-8", "max-age=31536000, immutable"]);
    assert_eq!(bytes(script).await, compressed);
    assert_eq!(text(browser.with("accept-encoding", "gzip;q=0").get("/assets/main-A1.js").await).await, "script");
    assert_eq!(text(browser.get("/stacks/shop/services/web.js?range=1h").await).await, "page");

    for (path, status) in [("/", 200), ("/assets/main-B2.js", 404), ("/assets/../index.html", 404), ("/session", 405)] {
        let response = browser.get(path).await;
        assert_eq!(response.status(), status, "{path}");
        let header = |name: &str| response.headers()[name].to_str().expect("ASCII");
        assert_eq!(["cache-control", "x-content-type-options"].map(header), ["no-store", "nosniff"]);
        let policy = header("content-security-policy");
        let directives = ["default-src 'none'", "frame-ancestors 'none'", "require-trusted-types-for 'script'"];
        assert!(directives.iter().all(|it| policy.contains(it)) && !policy.contains("unsafe"), "{policy}");
    }
}
