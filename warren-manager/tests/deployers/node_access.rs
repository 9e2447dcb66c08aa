//! Access to nodes: a deployer can neither give it, nor take over a service that has it.

use super::*;

const GIVES_ACCESS: &str = "only an admin may give containers access to their node";

#[tokio::test]
async fn no_method_gives_a_deployer_access_to_a_node() {
    let Cluster { admin, deployer, .. } = &Cluster::start().await;
    let volumes = [
        json!({"name": "etc", "driverOptions": {"type": "bind", "device": "/etc"}}),
        json!({"name": "nfs", "driverOptions": {"type": "nfs", "device": ":/", "o": "addr=192.0.2.1"}}),
        json!({"name": "tmp", "driverOptions": {"type": "tmpfs", "device": "/etc", "o": "bind"}}),
    ];
    for volume in volumes.map(|volume| [json!({"volume": volume})]) {
        assert_denied(deployer.apply("shop", &volume).await, "driver_options: only an admin");
        admin.apply("shop", &volume).await.expect("an admin may");
    }
    let harmless = [
        json!({"volume": {"name": "data"}}),
        service("db", mounting("data")),
        service("files", mounting("nfs")),
        service("web", json!({"capabilitiesAdd": ["cap_chown"], "noNewPrivileges": false, "user": "0"})),
    ];
    deployer.apply("shop", &harmless).await.expect("applied");
    assert_denied(deployer.call("DeleteVolume", json!({"volume": "shop/data", "force": true})).await, "in use");

    let bind = json!({"type": "MOUNT_TYPE_BIND", "source": "/etc", "target": "/host", "readOnly": true});
    for (field, container) in [
        ("privileged", json!({"privileged": true})),
        ("network", json!({"network": "NETWORK_MODE_HOST"})),
        ("capabilities_add", json!({"capabilitiesAdd": ["CHOWN", "cap_sys_admin"]})),
        ("capabilities_add", json!({"capabilitiesAdd": ["all"]})),
        ("devices", json!({"devices": [{"source": "/dev/sda"}]})),
        ("mounts[0]", json!({"mounts": [bind]})),
        ("mounts[0]", mounting("etc")),
    ] {
        let (new, web) = (spec("new", container.clone()), spec("web", container));
        for (method, request) in [
            ("CreateService", json!({"stack": "shop", "spec": new})),
            ("CreateJob", json!({"stack": "shop", "spec": new})),
            ("UpdateService", json!({"service": "shop/web", "spec": web})),
            ("Apply", json!({"stack": "shop", "objects": [{"service": web}]})),
            ("Apply", json!({"stack": "shop", "objects": [{"service": new}], "dryRun": true})),
        ] {
            assert_denied(deployer.call(method, request).await, &format!("spec.container.{field}: {GIVES_ACCESS}"));
        }
    }
}

#[tokio::test]
async fn a_service_with_access_can_only_be_scaled_and_restarted() {
    let Cluster { admin, deployer, .. } = &Cluster::start().await;
    let config = |data| json!({"secret": {"kind": "SECRET_KIND_CONFIG", "name": "script", "data": data}});
    let mut container = mounting("plugins");
    (container["privileged"], container["configs"]) = (json!(true), json!([{"source": "script"}]));
    container["secrets"] = json!([{"source": "tls"}]);
    admin.get("CreateSecret", json!({"stack": "shop", "name": "tls", "data": "AAAA"})).await;
    let agent = service("agent", container);
    let mut objects =
        [config("AAAA"), json!({"volume": {"name": "plugins"}}), agent.clone(), service("sync", mounting("plugins"))];
    admin.apply("shop", &objects).await.expect("applied");
    objects[0] = config("BBBB");
    admin.apply("shop", &objects).await.expect("applied");
    deployer.apply("shop", &[&objects[..], &[service("web", json!({}))]].concat()).await.expect("unchanged");

    let mut guest = spec("guest", json!({"network": "NETWORK_MODE_NONE", "networkOf": "agent"}));
    guest["dependsOn"] = json!([{"name": "agent"}]);
    let mut issuing = ingress("site", "shop.example.com");
    issuing["ingress"]["tls"] = json!({"autoIssue": true, "secretName": "tls"});
    let mut global = agent;
    global["service"]["global"] = json!({});
    for (method, request) in [
        ("UpdateServiceImage", json!({"service": "shop/agent", "image": "other"})),
        ("UpdateServiceImage", json!({"service": "shop/sync", "image": "other"})),
        ("UpdateSecret", json!({"kind": "SECRET_KIND_CONFIG", "secret": "shop/script", "data": "CCCC"})),
        ("Apply", json!({"stack": "shop", "objects": [config("CCCC")]})),
        ("Apply", json!({"stack": "shop", "objects": [global]})),
        ("Apply", json!({"stack": "shop", "objects": [issuing]})),
        ("Apply", json!({"stack": "shop", "objects": [service("web", mounting("plugins"))]})),
        ("CreateService", json!({"stack": "shop", "spec": guest})),
        ("RollbackService", json!({"service": "shop/agent", "revision": 1})),
        ("RollbackStack", json!({"stack": "shop", "revision": 1})),
        ("BackupVolume", json!({"volume": "shop/plugins"})),
        ("RestoreVolume", json!({"start": {"volume": "shop/plugins"}})),
        ("DeleteService", json!({"service": "shop/agent"})),
        ("DeleteStack", json!({"stack": "shop"})),
    ] {
        let outcome = deployer.call(method, request).await;
        assert_denied(outcome, "because agent has access to its node (spec.container.privileged)");
    }
    let exec = json!({"start": {"container": "shop/agent-1", "command": ["sh"]}});
    until("it has a container, and exec is denied", async || {
        deployer
            .call("Exec", exec.clone())
            .await
            .is_err_and(|it| it.message().contains("only an admin may run commands"))
    })
    .await;
    deployer.get("ScaleService", json!({"service": "shop/agent", "replicas": 2})).await;
    deployer.get("RestartService", json!({"service": "shop/agent"})).await;
}

#[tokio::test]
async fn a_rollback_does_not_bring_access_back() {
    let Cluster { admin, deployer, .. } = &Cluster::start().await;
    let stopped = |container| {
        [json!({"service": {"name": "web", "replicated": {}, "container": spec("", container)["container"]}})]
    };
    admin.apply("shop", &stopped(json!({"privileged": true}))).await.expect("applied");
    admin.apply("shop", &stopped(json!({}))).await.expect("applied");
    let changed = stopped(json!({"args": ["2"]}));
    until("it is no longer protected", async || deployer.apply("shop", &changed).await.is_ok()).await;
    assert_denied(deployer.call("RollbackService", json!({"service": "shop/web", "revision": 1})).await, GIVES_ACCESS);
    assert_denied(deployer.call("RollbackStack", json!({"stack": "shop", "revision": 1})).await, GIVES_ACCESS);
}

#[tokio::test]
async fn only_an_admin_is_advised_to_relax_the_policy() {
    let stopped = |container: Value| {
        let mut web = spec("web", container);
        web["replicated"] = json!({});
        web
    };
    let privileged = stopped(json!({"privileged": true}));
    let mut host = Host::with(|options| options.policy.containers = warren_spec::Policy::everything()).await;
    for web in [privileged.clone(), stopped(json!({}))] {
        Client(host.root()).apply("shop", &[json!({"service": web})]).await.expect("applied");
    }
    host.reconfigure(|options| options.policy = Default::default()).await;
    let admin = Client(host.root());
    let deployer = Client::log_in(&host, OperatorRole::Deployer, "shop").await;

    let with_device = spec("new", json!({"devices": [{"source": "/dev/sda"}]}));
    let in_host_network = spec("new", json!({"network": "NETWORK_MODE_HOST"}));
    for (method, request) in [
        ("CreateService", json!({"stack": "shop", "spec": with_device})),
        ("CreateJob", json!({"stack": "shop", "spec": in_host_network})),
        ("UpdateService", json!({"service": "shop/web", "spec": privileged})),
        ("Apply", json!({"stack": "shop", "objects": [{"service": privileged}], "dryRun": true})),
        ("RollbackService", json!({"service": "shop/web", "revision": 1})),
        ("RollbackStack", json!({"stack": "shop", "revision": 1})),
        ("CreateVolume", json!({"stack": "shop", "name": "etc", "driverOptions": {"type": "bind", "device": "/etc"}})),
    ] {
        let refusal = admin.call(method, request.clone()).await.expect_err(method);
        assert!(refusal.message().contains("--allow-"), "{method}: {refusal}");
        assert_denied(deployer.call(method, request).await, GIVES_ACCESS);
    }

    let wildcard = [json!({"certificate": {"name": "tls", "hosts": ["*.example.com"]}})];
    assert_fails(admin.apply("shop", &wildcard).await, Code::InvalidArgument, "--acme-dns-hook");
    assert_denied(deployer.apply("shop", &wildcard).await, "only an admin may give a stack the wildcard");
    assert_fails(
        deployer.apply("shop", &[service("new", json!({"workingDir": "here"}))]).await,
        Code::InvalidArgument,
        "absolute",
    );
}
