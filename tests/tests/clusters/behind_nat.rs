//! A manager that has a private address, and a public one by NAT, as in a cloud.

use std::time::Duration;

use warren_tests::{Cli as _, Site, World, cluster::login_arguments, run, until_within};

const PUBLIC: &str = "203.0.113.1";

#[test]
fn an_operator_waits_for_no_private_address_and_passes_on_the_public_one() {
    let site = Site::new("cloud-nat", 1, 0).and_cluster();
    let (world, private) = (&site.world, site.address(0));
    let rules = format!(
        "table ip cloud {{
           chain hide {{ type filter hook output priority raw; ip daddr {private} tcp dport 7443 drop; }}
           chain translate {{ type nat hook output priority -100; ip daddr {PUBLIC} dnat to {private}; }}
         }}"
    );
    let _ = run("nft", &[&rules]).succeeded();
    let _ = run("ip", &["route", "add", PUBLIC, "via", private]).succeeded();
    let ada = |arguments: &[&str]| {
        World::run(World::binary("warren").arg("--identity").arg(world.path("ada")).args(arguments)).succeeded()
    };
    let invitation = world.warren_line("operator create ada").succeeded().replace(private, PUBLIC);
    ada(&login_arguments(&invitation));

    // A command that waits for the private address takes 3 s.
    until_within(Duration::from_secs(60), "ten commands in a row are quick", || {
        let is_quick = |_| {
            let began = std::time::Instant::now();
            ada(&["node", "ls"]);
            began.elapsed() < Duration::from_secs(3)
        };
        (0..10).all(is_quick).then_some(())
    });
    let printed = ada(&["operator", "create", "bob"]);
    assert!(printed.trim().ends_with(&format!("warren login {PUBLIC}:7443")), "{printed}");
}
