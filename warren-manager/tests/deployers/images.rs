//! Pushed images, whose names apply to all stacks.

use super::*;

#[tokio::test]
async fn a_deployer_has_only_the_image_names_of_its_stacks() {
    let Cluster { admin, deployer, outside, .. } = &Cluster::start().await;
    for name in ["localhost/base", "localhost/rival/web"] {
        admin.push(name, name).await.expect("pushed");
        assert_denied(deployer.push(name, "own").await, name);
        assert_denied(deployer.call("DeleteImage", json!({"name": name})).await, name);
    }
    for name in ["nginx", "shop/web", "localhost/shop", "localhost:5000/shop/web"] {
        assert_denied(deployer.push(name, "own").await, "use localhost/STACK/NAME");
    }
    let built = deployer.push("localhost/shop-web@", "built").await.expect("pushed as by compose up");
    let built = format!("localhost/shop-web@{}", built.as_str().expect("a digest"));
    deployer.push("localhost/shop/web", "own").await.expect("its own name");
    for image in ["localhost/base", "localhost/shop/web", &built] {
        deployer.apply("shop", &[service("web", json!({"image": image}))]).await.expect(image);
        assert_eq!(deployer.get("InspectImage", json!({"name": image})).await["pushed"], true);
    }
    deployer.get("DeleteImage", json!({"name": "localhost/shop/web"})).await;

    let (theirs, remote) = ("localhost/rival/web", format!("{}/web", outside.local_addr().expect("an address")));
    assert_denied(deployer.apply("shop", &[service("web", json!({"image": theirs}))]).await, "stack rival");
    for request in [json!({"name": theirs}), json!({"name": remote, "stack": "rival", "registrySecret": "key"})] {
        assert_denied(deployer.call("InspectImage", request).await, "stack rival");
    }
}

#[tokio::test]
async fn a_deployer_cannot_change_what_others_run_through_a_tag() {
    let Cluster { admin, deployer, .. } = &Cluster::start().await;
    for (stack, image) in [("rival", "localhost/shop/lent"), ("shop", "localhost/shop/agent")] {
        deployer.push(image, "first").await.expect("pushed");
        let agent = service("agent", json!({"image": image, "privileged": stack == "shop"}));
        admin.apply(stack, &[agent]).await.expect("applied");
        assert_denied(deployer.push(image, "second").await, "a protected service or another stack uses");
    }
    let moved = admin.push("localhost/shop/agent", "second").await.expect("pushed");
    let restart = async |client: &Client| {
        let mut restarted = client.get("RestartService", json!({"service": "shop/agent"})).await;
        restarted["service"]["spec"]["container"]["imageDigest"].take()
    };
    assert_ne!(restart(deployer).await, moved);
    assert_eq!(restart(admin).await, moved);
}
