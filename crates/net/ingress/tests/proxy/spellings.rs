//! Containers get requests as clients have spelled them, and no spelling gets past a guard.

use super::*;

/// Returns the target that the container gets for a request, or else the status.
async fn outcome(world: &World, target: &str) -> String {
    let answer = world.send(&format!("GET {target} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n")).await;
    let (head, body) = answer.split_once("\r\n\r\n").expect("a body");
    let said = if head.starts_with("HTTP/1.1 200") { body } else { head };
    said.split(' ').nth(1).expect("a second word").to_owned()
}

fn named(name: &str, path: &str, server: SocketAddr) -> v1::IngressSpec {
    v1::IngressSpec { name: name.to_owned(), ..ingress("a", path, server) }
}

fn guarded(name: &str, path: &str, server: SocketAddr) -> v1::IngressSpec {
    v1::IngressSpec { allowed_clients: vec!["192.0.2.1".to_owned()], ..named(name, path, server) }
}

#[tokio::test(flavor = "multi_thread")]
async fn path_query_and_repeated_headers_arrive_as_they_were_sent() {
    let (world, (server, _)) = (start().await, echo("127.0.0.1:0", 1).await);
    let mut api = named("api", "/api", server);
    api.rules[0].paths[0].replace_path = "/v2".to_owned();
    world.apply(vec![named("all", "/", server), api], vec![service("web", &[server])]).await;
    for target in ["/a%2fb", "/caf%c3%a9.pdf", "/%7Ebob/x", "/a//b;c=%2d", "/x?", "/x?b=%7e+&a&b=%zz;&"] {
        assert_eq!(outcome(&world, target).await, target);
    }
    for target in ["/api/%7ea%2fb?%7e", "/%61pi/%7ea%2fb?%7e"] {
        assert_eq!(outcome(&world, target).await, "/v2/%7ea%2fb?%7e");
    }

    let headers = "x-a: 2\r\nx-real-ip: 10.0.0.1\r\nx-a: 1\r\nconnection: close\r\nx-a: 2, 3\r\nx-a: \r\n";
    let answer = world.send(&format!("GET / HTTP/1.1\r\nhost: a\r\n{headers}\r\n")).await;
    assert_eq!(Vec::from_iter(answer.lines().filter_map(|line| line.strip_prefix("x-a: "))), ["2", "1", "2, 3", ""]);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_spelling_of_a_guarded_path_reaches_the_container() {
    let (world, (server, _)) = (start().await, echo("127.0.0.1:0", 1).await);
    let mut site = named("site", "/", server);
    let respond = Some(v1::FixedResponse { status: 403, ..Default::default() });
    let path_type = v1::PathType::Exact.into();
    site.rules[0].paths.push(v1::IngressPath { path: "/metrics".to_owned(), path_type, respond, ..Default::default() });
    let guards = [("admin", "/admin"), ("user", "/@root"), ("cafe", "/caf%C3%A9"), ("docs", "/docs")];
    let ingresses = guards.map(|(name, path)| guarded(name, path, server)).into_iter();
    let ingresses = ingresses.chain([site, named("other-docs", "/Docs", server)]).collect();
    world.apply(ingresses, vec![service("web", &[server])]).await;
    for (expected, targets) in [
        ("403", &["/admin", "/%61dmin/x", "/caf%c3%a9", "/%6detrics"][..]),
        ("400", &["//admin", "/Admin/x", "/%41dmin", "/%40root", "/CAF%C3%89", "//metrics", "/metrics/", "/metrics;a"]),
    ] {
        for target in targets {
            assert_eq!(outcome(&world, target).await, expected, "{target}");
        }
    }
    for target in ["/Administration", "/Docs/x", "/metrics/x"] {
        assert_eq!(outcome(&world, target).await, target);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_path_within_a_guarded_one_arrives_as_its_rule_spells_it() {
    let (world, (server, _)) = (start().await, echo("127.0.0.1:0", 1).await);
    let ingresses = vec![guarded("all", "/", server), named("public", "/Public", server)];
    world.apply(ingresses, vec![service("web", &[server])]).await;
    // To an application that decodes nothing, this is not below /Public.
    assert_eq!(outcome(&world, "/%50ublic/a%2fb").await, "/Public/a%2fb");
}

#[tokio::test(flavor = "multi_thread")]
async fn rules_of_other_kinds_hide_no_guard() {
    use v1::PathType::{Exact, Prefix, RegularExpression};
    let (world, (server, _)) = (start().await, echo("127.0.0.1:0", 1).await);
    for (open, guard, evasive, harmless) in [
        ((RegularExpression, "/.*"), (Exact, "/admin"), "/Admin", "/Admins"),
        ((RegularExpression, "/.*"), (RegularExpression, "/admin/.*"), "/Admin/x", "/admin"),
        ((Prefix, "/x"), (RegularExpression, "/admin/.*"), "/Admin/", "/admin"),
        ((Prefix, "/x"), (RegularExpression, "/Admin/.*"), "/admin/x", "/admins/x"),
        ((Prefix, "/users"), (Exact, "/users"), "/users;a", "/users/7"),
        ((Exact, "/admin"), (Prefix, "/admin"), "/Admin/", "/admin"),
        ((Exact, "/admin/open/"), (Prefix, "/admin"), "/Admin/open/x", "/admin/open/"),
    ] {
        let mut ingresses = vec![named("open", open.1, server), guarded("guard", guard.1, server)];
        ingresses[0].rules[0].paths[0].set_path_type(open.0);
        ingresses[1].rules[0].paths[0].set_path_type(guard.0);
        ingresses.push(named("rest", "/", server));
        world.apply(ingresses, vec![service("web", &[server])]).await;
        assert_eq!(outcome(&world, evasive).await, "400", "{open:?} {guard:?}");
        assert_eq!(outcome(&world, harmless).await, harmless, "{open:?} {guard:?}");
    }
}
