//! The chart in a cluster of two nodes, with kube-proxy and CoreDNS.

use std::fs;

use serde_json::{Value, json};
use warren_tests::{EXIT_ON_SIGTERM, Metrics, Prometheus, free_port, image_name, until};

use super::{Machine, STARTS};
use crate::monitoring::{alarms, mixin::deploy};

const ROLLOUT: &str = "kubectl --namespace warren rollout status daemonset/warren-agent --timeout 120s";
/// Serves `/`, and at `/cgi-bin/order` what `stock` has. It ends as a JVM does.
const SERVER: &str = r"mkdir -p /tmp/cgi-bin; echo ok >/tmp/index.html; cd /tmp
    printf '#!/bin/sh\nwget -qO /dev/null http://stock/ && s=200 || s=500; echo HTTP/1.0 $s X; echo' >cgi-bin/order
    chmod +x cgi-bin/order; httpd; trap 'sleep 1; exit 143' TERM; sleep 3600 & wait";

/// Starts the cluster, and installs the chart with these values.
fn cluster(values: &str) -> Machine {
    // Without a PID namespace: the kernel reports the machine's PIDs.
    let machine = Machine::boot("kubernetes", &[], include_str!("../platforms_kubernetes.sh"));
    machine.retry("kubectl wait --for condition=Ready node/node-1 node/node-2 --timeout 5s");
    machine.retry("kubectl --namespace kube-system wait --for condition=Ready pod/coredns --timeout 5s");
    // The machine that runs this test may lack SYS_RESOURCE. The nodes share its kernel.
    machine.run(&format!(
        r#"kubectl create namespace shop; kubectl create namespace warren; kubectl config set-context test --namespace shop
         kubectl label namespace warren pod-security.kubernetes.io/enforce=privileged
         helm install warren-agent $CHART --namespace warren --set 'capabilities={{BPF,PERFMON,NET_ADMIN}}' --set '{values}' \
             --set "env[0].name=WARREN_DNS_CGROUP,env[0].value=$CGROUP/\$(NODE_NAME)"; {ROLLOUT}"#
    ));
    machine
}

/// Returns what the shell expands to a field of the agent's pod on a node.
fn of_agent(node: u8, field: &str) -> String {
    format!(
        "$(kubectl -n warren get pods --field-selector spec.nodeName=node-{node} -o 'jsonpath={{.items[0].{field}}}')"
    )
}

fn agent_address(node: u8) -> String {
    of_agent(node, "status.podIP") + ":9465"
}

/// Returns the spec of a pod whose container `app` runs a script in 32 MiB.
fn pod(node: u8, restart: &str, script: &str) -> Value {
    let container = json!({
        "name": "app",
        "image": image_name(),
        "imagePullPolicy": "Never",
        "command": ["sh", "-c", script],
        "resources": {"limits": {"memory": "32Mi"}},
    });
    let node = format!("node-{node}");
    json!({"containers": [container], "nodeName": node, "restartPolicy": restart, "terminationGracePeriodSeconds": 3})
}

impl Machine {
    fn create(&self, object: &Value) {
        self.retry(&format!("kubectl create --filename - <<'END'\n{object}\nEND"));
    }

    /// Creates a Deployment, StatefulSet or Job.
    fn create_workload(&self, kind: &str, name: &str, node: u8, mut spec: Value, script: &str) {
        let (group, restart) = if kind == "Job" { ("batch/v1", "Never") } else { ("apps/v1", "Always") };
        spec["template"] = json!({"metadata": {"labels": {"app": name}}, "spec": pod(node, restart, script)});
        if kind != "Job" {
            spec["selector"] = json!({"matchLabels": {"app": name}});
        }
        self.create(&json!({"apiVersion": group, "kind": kind, "metadata": {"name": name}, "spec": spec}));
    }

    /// `front` on the first node calls an outside name, and `api` on the second through the Service `orders`.
    fn create_shop(&self) {
        for (name, service) in [("stock", "stock"), ("api", "orders")] {
            self.create_workload("Deployment", name, 2, json!({}), SERVER);
            self.run(&format!(
                "kubectl expose deployment {name} --name {service} --port 80; kubectl rollout status deploy/{name}"
            ));
        }
        self.retry(
            "curl --fail --max-time 2 $(kubectl get service orders -o 'jsonpath={.spec.clusterIP}')/cgi-bin/order",
        );
        let calls = "while :; do timeout 3 wget -qO - http://orders/cgi-bin/order; nc pay.test 6443 </dev/null; sleep 0.3; done";
        self.create_workload("StatefulSet", "front", 1, json!({}), &format!("{calls} & {EXIT_ON_SIGTERM}"));
        self.run("kubectl rollout status statefulset/front");
    }

    fn run_once(&self) {
        self.create(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"generateName": "once-"}, "spec": pod(1, "Never", "true")}));
    }

    fn upgrade(&self, values: &str) {
        self.run(&format!(
            "helm upgrade warren-agent $CHART --namespace warren --reuse-values --set '{values}'; {ROLLOUT}"
        ));
    }

    fn metrics(&self, node: u8) -> Metrics {
        Metrics::parse(&self.retry(&format!("curl --fail --silent http://{}/metrics", agent_address(node))))
    }

    /// Waits until the first line of `why` on a node has this text, and returns all lines.
    fn until_why(&self, node: u8, workload: &str, expected: &str) -> String {
        let pod = of_agent(node, "metadata.name");
        until(expected, || {
            let answer = self.run(&format!("kubectl -n warren exec {pod} -- warren-agent why {workload}"));
            eprint!("{answer}");
            answer.lines().next()?.contains(expected).then_some(answer)
        })
    }

    /// Runs kubectl in the background, with a free port in place of `PORT`.
    fn forward(&self, arguments: &str) -> u16 {
        let port = free_port();
        let arguments = arguments.replace("PORT", &port.to_string());
        // In the machine's cgroup, so that it ends with it.
        let cgroup = "$(findmnt --raw --noheadings --first-only --types cgroup2 --output TARGET)$CGROUP/$NAME";
        self.run(&format!("echo $$ >{cgroup}/cgroup.procs; kubectl {arguments} >/dev/null 2>&1 &"));
        self.retry(&format!("curl 127.0.0.1:{port}"));
        port
    }
}

#[test]
#[ignore = "run by `cargo xtask platforms`"]
fn the_chart_measures_the_pods_of_a_node() {
    let machine = cluster("exclude={label:app=hidden}");
    let until_sum = |metric: &str, workload: &str, more: &[&str], expected: f64| {
        let workload = format!("workload=\"{workload}\"");
        let labels = [&["node=\"node-1\"", "namespace=\"shop\"", "container=\"app\"", &workload], more].concat();
        machine.until_sum(&agent_address(1), metric, &labels, expected);
    };
    machine.create_workload("Deployment", "hidden", 1, json!({}), EXIT_ON_SIGTERM);
    machine.create_workload("Deployment", "api", 1, json!({"replicas": 2}), EXIT_ON_SIGTERM);
    machine.create_workload("StatefulSet", "db", 1, json!({}), "exec sleep 600");
    machine.create_workload("Job", "greedy", 1, json!({"backoffLimit": 0}), "exec tail /dev/zero");
    (0..5).for_each(|_| machine.run_once());
    until_sum(STARTS, "api", &[], 2.0);
    until_sum(STARTS, "db", &[], 1.0);
    until_sum(STARTS, "once", &[], 5.0);
    until_sum("warren_container_exits_total", "greedy", &["reason=\"oom\""], 1.0);
    machine.retry("kubectl exec db-0 -- true; kubectl exec deploy/hidden -- true");
    machine.run("kubectl exec db-0 -- sh -c 'for i in 1 2 3; do nslookup -type=a db.test.; done'");
    until_sum("warren_dns_queries_total", "db", &["rcode=\"noerror\""], 3.0);
    assert!(!machine.metrics(1).text.contains("workload=\"hidden\""));

    // The next pod has its own PID namespace, and continues the counts.
    machine.upgrade("hostPID=false");
    machine.run("kubectl delete statefulset db");
    until_sum("warren_container_sigterm_ignored_total", "db", &[], 1.0);
    until_sum(STARTS, "api", &[], 2.0);

    machine.run("kubectl --namespace warren create secret tls metrics --cert ~/crt --key ~/key");
    machine.upgrade(
        "extraArgs={--metrics-tls-cert=/tls/tls.crt,--metrics-tls-key=/tls/tls.key},extraVolumes[0].name=tls,\
         extraVolumes[0].secret.secretName=metrics,extraVolumeMounts[0].name=tls,extraVolumeMounts[0].mountPath=/tls",
    );

    // As docs/standalone-agent.md says.
    machine.upgrade("detachOnExit=true");
    let pins = "/proc/$(cat ~/node-1.pid)/root/sys/fs/bpf/warren";
    machine.run(&format!("test -e {pins}; helm uninstall warren-agent --namespace warren"));
    machine.retry(&format!("test ! -e {pins}"));
}

#[test]
#[ignore = "run by `cargo xtask platforms`"]
fn a_fault_is_followed_through_a_service_to_another_node() {
    let machine = cluster(
        "lean=true,peers=api,extraVolumes[0].name=logs,extraVolumes[0].hostPath.path=/var/log/pods,\
         extraVolumeMounts[0].name=logs,extraVolumeMounts[0].mountPath=/var/log/pods,extraVolumeMounts[0].readOnly=true",
    );
    machine.create_shop();
    machine.create_workload("StatefulSet", "visitor", 1, json!({}), EXIT_ON_SIGTERM);
    machine.run(
        "kubectl rollout status statefulset/visitor
         for host in orders orders.shop $(kubectl get service orders -o 'jsonpath={.spec.clusterIP}') \
             $(kubectl get pods -l app=api -o 'jsonpath={..status.podIP}'); do kubectl exec visitor-0 -- wget -O - http://$host/; done",
    );
    let calls =
        |peer, count| machine.until_sum(&agent_address(1), "warren_tcp_requests_total", &["\"visitor\"", peer], count);
    calls("peer=\"shop/api\"", 4.0);

    // As Patroni does it: a Service without a selector, and Endpoints with the leader's address.
    let object = |kind: &str| json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": "leader"}});
    let (mut service, mut endpoints) = (object("Service"), object("Endpoints"));
    service["spec"] = json!({"ports": [{"port": 80}]});
    let leader = machine.run("kubectl get pods -l app=stock -o 'jsonpath={..status.podIP}'");
    endpoints["subsets"] = json!([{"addresses": [{"ip": leader}], "ports": [{"port": 80}]}]);
    machine.create(&service);
    machine.create(&endpoints);
    until("it has the name of its pod", || {
        machine.retry("kubectl exec visitor-0 -- wget -O - http://leader/");
        let labels = ["\"visitor\"", "peer=\"shop/stock\""];
        (machine.metrics(1).sum("warren_tcp_requests_total", &labels) > 0.0).then_some(())
    });

    until("CoreDNS has forwarded misses", || {
        (machine.metrics(2).sum("warren_dns_forwarded_failures_total", &["coredns"]) > 20.0).then_some(())
    });
    for metrics in [1, 2].map(|node| machine.metrics(node)) {
        assert_eq!(Vec::from_iter(metrics.matching("warren_dns_name_failures_total", &["pay.test"])), []);
    }

    until("the front's log has a healthy past", || {
        (machine.metrics(1).sum("warren_tcp_requests_total", &["\"front\"", "result=\"ok\""]) >= 60.0).then_some(())
    });
    machine.run("kubectl exec deploy/stock -- killall httpd");
    let told = machine.until_why(1, "front-0", "for shop/api, ask the agent on node-2");
    assert!(told.contains("wget: server returned error"), "{told}");
    machine.until_why(2, "shop/api", "connections to shop/stock/app are refused");

    machine.upgrade("peers=dns");
    machine.run("kubectl exec visitor-0 -- wget -O - http://orders/");
    calls("peer=\"shop/orders\"", 1.0);
}

#[test]
#[ignore = "run by `cargo xtask platforms`"]
fn five_thousand_pods_take_little_memory() {
    let machine = cluster("peers=dns");
    let peak_mib = || {
        machine.metrics(1);
        let pid = machine.run("pgrep --newest --full 'warren-agen[t] observe --hostname node-1 --exit'");
        let status = fs::read_to_string(format!("/proc/{}/status", pid.trim())).expect("readable");
        let kib = status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1);
        kib.and_then(|kib| kib.parse::<f64>().ok()).expect("a size") / 1024.0
    };
    machine.create_workload("StatefulSet", "visitor", 1, json!({}), EXIT_ON_SIGTERM);

    let pods = format!("http://127.0.0.1:{}/api/v1/namespaces/shop/pods", machine.forward("proxy --port PORT"));
    let api = ureq::agent();
    // No scheduler takes them.
    let mut spec = pod(1, "Always", SERVER);
    (spec["nodeName"], spec["schedulerName"]) = (Value::Null, json!("none"));
    machine.retry("kubectl exec visitor-0 -- true");
    for number in 0..5000 {
        let app = format!("app{}", number / 5);
        let name = format!("{app}-7d4b9c6f5-{number:05}");
        let labels =
            json!({"app": app, "pod-template-hash": "7d4b9c6f5", "team": "shop", "tier": "web", "version": "1"});
        let pod = json!({"metadata": {"name": name, "labels": labels}, "spec": spec});
        api.post(&pods).content_type("application/json").send(pod.to_string()).expect("it is created");
        let status = json!({"status": {"podIP": format!("198.18.{}.{}", number / 250, number % 250)}});
        let patch = api.patch(format!("{pods}/{name}/status")).content_type("application/merge-patch+json");
        patch.send(status.to_string()).expect("it has an address");
    }
    let without = peak_mib();

    machine.upgrade("peers=api");
    machine.run("ip route add local 198.18.0.0/16 dev lo");
    until("the last pod has a name", || {
        machine.run("kubectl exec visitor-0 -- nc 198.18.19.249 1 || :");
        machine.metrics(1).text.contains("peer=\"shop/app999\"").then_some(())
    });
    let with = peak_mib();
    println!("{without:.1} MiB without the watch, {with:.1} MiB with it");
    assert!(with - without <= 25.0);
}

#[test]
#[ignore = "run by `cargo xtask platforms`"]
fn a_healthy_application_raises_no_alert() {
    // Each agent also sees the starts and stops of the other node, without their names.
    let machine = cluster("lean=true,peers=api,exclude={namespace=default,name=unknown,name=host}");
    let ports = [1, 2]
        .map(|node| machine.forward(&format!("-n warren port-forward {} PORT:9465", of_agent(node, "metadata.name"))));
    let rules = deploy().join("prometheus/agent-alerts.yaml");
    let prometheus =
        Prometheus::with(machine.world.directory.path(), &ports.map(|port| ("warren-agent", port)), &rules);
    machine.create_shop();
    alarms::assert_quiet(&prometheus, |round| {
        machine.run("kubectl rollout restart deploy/api; kubectl rollout status deploy/api");
        machine.create_workload(
            "Job",
            &format!("report-{}", 29_000_000 + round),
            2,
            json!({}),
            "wget -O - http://stock/",
        );
        machine.run_once();
    });
}
