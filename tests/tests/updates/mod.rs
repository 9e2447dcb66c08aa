//! Updates, their strategies and verdicts, and rollbacks.

mod deployments;
mod draining;
mod one_replica;
mod rollbacks;
mod service_update;
mod slow_starts;
mod strategies;
mod verdicts;

/// A Compose service that gets each page from `app`. Its `ports` or `expose` may follow.
const FRONT: &str = r#"
  front:
    image: $IMAGE
    init: true
    command:
      - sh
      - -c
      - |
        mkdir -p /tmp/www/cgi-bin; cd /tmp/www
        printf '#!/bin/sh\npage=$$(wget -qO- app) || code=502\n' >cgi-bin/index.cgi
        echo 'printf "Status: $${code:-200} So\r\nContent-Length: $${#page}\r\n\r\n$$page"' >>cgi-bin/index.cgi
        chmod +x cgi-bin/index.cgi; exec httpd -f -p 80"#;
