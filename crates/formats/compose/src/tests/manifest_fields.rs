use super::*;

#[test]
fn fields_of_manifests_are_merged_with_what_compose_says() {
    let compose =
        "tmpfs: /run, volumes: ['/a:/a:ro'], ports: ['127.0.0.1:81:80'], deploy: {update_config: {delay: 3s}}";
    let own =
        "drainDelay: 2s, lost_after: 1m, update_config: {strategy: canary, canary_steps: ['5'], failure_action: pause}";
    let translation = accepted(&web(&format!("{compose}, x-warren: {{{own}}}")));
    let spec = service(&translation, "web");
    let update = spec.update_config.as_ref().unwrap();
    assert_eq!([spec.drain_delay, spec.lost_after, update.delay].map(|time| time.unwrap().seconds), [2, 60, 3]);
    assert_eq!((update.strategy(), update.on_failure()), (v1::DeploymentStrategy::Canary, v1::FailureAction::Pause));
    assert_eq!(update.canary_steps, [5]);
    assert_eq!(translation.warnings, []);
    assert_eq!(translation.locate("objects[0].spec.drain_delay").unwrap().key, "services.web.x-warren.drainDelay");

    let plain = accepted(&web(compose));
    let mut expected = container(&plain, "web").clone();
    expected.set_network(v1::NetworkMode::Cluster);
    expected.set_pull_policy(v1::PullPolicy::IfNotPresent);
    assert_eq!(*container(&translation, "web"), expected);
    assert_eq!(spec.ports[0].host_ip, "127.0.0.1");
}

#[test]
fn jobs_and_ingresses_have_their_own_fields() {
    let job = accepted(&web("x-warren: {schedule: '@daily', deadline: 1h, drain_delay: 1s}"));
    assert_eq!(service(&job, "web").job.as_ref().unwrap().deadline.unwrap().seconds, 3600);
    assert_eq!(keys(&job.warnings), ["x-warren.drain_delay"]);

    let site = accepted(&web("x-warren: {host: a.org, port: 80, ingress: {max_body_size: 1K}}"));
    let Some(Spec::Ingress(ingress)) = specs(&site).next() else { panic!("no ingress") };
    assert_eq!((ingress.max_body_bytes, ingress.rules[0].host.as_str()), (1024, "a.org"));
    assert!(ingress.tls.as_ref().unwrap().auto_issue);
}

#[test]
fn a_bad_field_is_refused_at_its_key() {
    for (field, words) in
        [("image: other", "use image"), ("lost_after: soon", "soon"), ("update_config: {stratgy: 1}", "stratgy")]
    {
        let refusals = translate(&web(&format!("x-warren: {{{field}}}")), &Facts::default()).refusals;
        assert_eq!(keys(&refusals), [format!("x-warren.{}", field.split(':').next().unwrap())]);
        assert!(refusals[0].message.contains(words), "{refusals:?}");
    }
}
