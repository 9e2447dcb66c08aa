//! Published ports of a project.

use warren_tests::{Cli as _, Site, World, run, until};

use super::Project;

#[test]
fn ports_answer_over_ipv6_while_names_lead_to_ipv4() {
    const COMPOSE: &str = "services: {web: {image: $IMAGE, init: true, command: httpd -f -h /etc, ports: ['8080:80']}}";
    let site = Site::new("compose-ipv6", 1, 1).and_cluster();
    let project = Project::new(&site.world, COMPOSE);
    let _ = project.compose("up --wait").succeeded();
    let address = |at: usize| format!("2001:db8::{}", at + 1);
    for at in [0, 1] {
        let add = || run("ip", &["address", "add", &format!("{}/64", address(at)), "dev", "wire", "nodad"]);
        let _ = site.inside(at, add).succeeded();
    }

    // One of them has the container, and the other forwards to it.
    for (client, node) in [(0, 1), (1, 0)] {
        let url = format!("http://[{}]:8080/group", address(node));
        let get = || run("curl", &["--fail", "--noproxy", "*", "--max-time", "2", &url]);
        until(&url, || (site.inside(client, get).code == 0).then_some(()));
    }
    let lookups = "compose exec web sh -c 'nslookup web.; nslookup web-1.; nslookup $(hostname).; hostname -i'";
    let names = project.shell(lookups).succeeded();
    assert!(names.matches("Name:").count() == 3 && !names.contains("::"), "{names}");
}

#[test]
fn a_first_release_that_its_visitors_cannot_reach_is_no_success() {
    const COMPOSE: &str = "
services:
  loopback: {image: $IMAGE, init: true, command: 'httpd -f -p 127.0.0.1:80', ports: ['8080:80']}
  elsewhere: {image: $IMAGE, init: true, command: httpd -f -p 81, x-warren: {host: shop.test, port: 80}}
  unvisited: {image: $IMAGE, init: true, command: httpd -f -p 81, expose: [80]}
";
    let world = World::with_warren("compose-deaf");
    let project = Project::new(&world, COMPOSE);
    let _ = project.compose("up").succeeded();
    for service in ["loopback", "elsewhere"] {
        let outcome = project.compose(&format!("up --wait {service}"));
        let said = format!("visitors cannot reach shop/{service}");
        assert!(outcome.code == 1 && outcome.stderr.contains(&said), "{outcome:?}");
    }
    let _ = project.compose("up --wait unvisited").succeeded();

    let started = project.compose("start --wait loopback");
    assert!(started.code == 1 && started.stderr.contains("visitors cannot reach shop/loopback"), "{started:?}");
    assert!(
        world.warren_line("service wait shop/elsewhere").failed(1).contains("visitors cannot reach shop/elsewhere")
    );
}
