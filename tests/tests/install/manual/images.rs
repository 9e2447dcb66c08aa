//! The images of Docker Hub that the manual uses, made of this machine's programs.

use serde_json::{Value, json};
use warren_tests::{Hosts, Registry, RegistryOptions, Site, find};

use crate::stacks::application::Layer;

const NGINX_CONF: &str = "user demo;
error_log stderr;
events {}
http {
  access_log off;
  server { listen 80; root /usr/share/nginx/html; }
}
";

/// Starts a registry with these images, which all machines reach.
pub(super) fn mirror(site: &Site) -> Registry {
    let options = RegistryOptions { address: Some(Hosts::ROUTER), ..Default::default() };
    let registry = Registry::start(&site.world, "registry", options);
    let busybox = site.machines[0].path("demo.tar");
    let push = |name: &str, tags: &[&str], layers: &[Vec<u8>], config: Value| {
        for tag in tags {
            let _ = registry.push_with(&busybox, &format!("library/{name}"), tag, layers, |image| {
                image["config"] = config.clone();
                // Each tag has a digest of its own.
                image["config"]["Env"] = json!(["PATH=/bin", format!("VERSION={tag}")]);
            });
        }
    };

    push("busybox", &["latest"], &[], json!({"Cmd": ["sh"]}));

    let config =
        json!({"Cmd": ["nginx", "-g", "daemon off;"], "ExposedPorts": {"80/tcp": {}}, "StopSignal": "SIGQUIT"});
    push("nginx", &["1.27", "1.28", "1.29"], &[nginx()], config);

    let config = json!({
        "Cmd": ["redis-server"], "ExposedPorts": {"6379/tcp": {}}, "Volumes": {"/data": {}}, "WorkingDir": "/data",
    });
    push("redis", &["7"], &[redis()], config);
    registry
}

fn nginx() -> Vec<u8> {
    let mut layer = Layer::new();
    layer.program(&find("nginx"), "/bin/nginx");
    for directory in ["/var/log/nginx", "/var/lib/nginx", "/run"] {
        layer.directory(directory, 0, 0o755);
    }
    layer.file("/etc/nginx/nginx.conf", 0o644, NGINX_CONF);
    layer.file("/usr/share/nginx/html/index.html", 0o644, "<title>Welcome to nginx!</title>\n");
    layer.finished()
}

fn redis() -> Vec<u8> {
    let mut layer = Layer::new();
    for program in ["redis-server", "redis-cli"] {
        layer.program(&find(program), &format!("/bin/{program}"));
    }
    layer.directory("/data", 0, 0o755);
    layer.finished()
}
