//! A release of an application in PHP, which only nginx calls, over FastCGI.

use std::fs;

use super::*;

const POOL: &str = "[global]\nerror_log = /proc/self/fd/2\n\
                    [site]\nlisten = 9000\npm = static\npm.max_children = 2\nclear_env = no\n";
const NGINX: &str = "daemon off; master_process off; pid /tmp/pid; events {}
    http {
        access_log off; client_body_temp_path /tmp; fastcgi_temp_path /tmp; proxy_temp_path /tmp; scgi_temp_path /tmp;
        uwsgi_temp_path /tmp;
        server {
            listen 8000;
            location / { fastcgi_param REQUEST_METHOD GET; fastcgi_param SCRIPT_FILENAME /site/index.php; fastcgi_pass php:9000; }
        }
    }";

#[test]
fn a_release_in_php_that_answers_503_is_rolled_back_by_its_own_requests() {
    let world = World::with_warren("verdict-php");
    let site = world.path("site");
    fs::create_dir(&site).expect("writable");
    let page = "<?php http_response_code((int) getenv('STATUS'));";
    for (name, text) in [("pool.conf", POOL), ("nginx.conf", NGINX), ("index.php", page)] {
        fs::write(site.join(name), text).expect("writable");
    }
    let service = |name: &str, port: u16, command: &str, status: &str| {
        let spec = json!({
            "image": image_name(), "user": "demo", "command": ["sh", "-c", command], "env": {"STATUS": status},
            "ports": [{"containerPort": port}], "updateConfig": {"onFailure": "rollback"},
            "volumes": ["/usr:/usr:ro", "/usr/lib:/lib:ro", "/usr/lib64:/lib64:ro", format!("{}:/site:ro", site.display())],
        });
        manifest("Service", name, &spec)
    };
    let php = |status| service("php", 9000, "exec /usr/sbin/php-fpm* -n --nodaemonize -y /site/pool.conf", status);
    let _ = world.apply(&php("200"), &WAIT).succeeded();
    let front = service("front", 8000, "exec /usr/sbin/nginx -e stderr -c /site/nginx.conf", "");
    let _ = world.apply(&front, &WAIT).succeeded();
    let _load = start_load(&world, &["front"], 2);

    let _ = world.apply(&php("503"), &[]).succeeded();
    let ended = deployment_when(&world, "php", 2, has_ended);
    assert!(matches(r"^rolled back: 100 % of \d+ requests failed, before 0 %$", &ended["message"]), "{ended}");
}
