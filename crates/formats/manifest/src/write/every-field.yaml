# Every field of every kind. The objects parse, but a manager would refuse some combinations.
apiVersion: warren.io/v1
kind: Service
metadata: {name: full, labels: {tier: front, version: "1.10"}}
spec:
  image: registry.example.org/app:1.2
  replicas: 0
  command: [/bin/app, "--flag=a b"]
  args: ["no", "1", ""]
  env: {PORT: "8080", EMPTY: "", MULTI: "a\nb: c"}
  labels: {of: container}
  workingDir: /srv
  user: "1000:www-data"
  hostname: app
  readOnly: true
  init: true
  capAdd: [NET_ADMIN]
  capDrop: [ALL]
  ulimits: {nofile: {soft: 1024, hard: -1}}
  sysctls: {net.core.somaxconn: "512"}
  devices: ["/dev/fuse", "/dev/a:/dev/b", "/dev/a::r"]
  privileged: true
  noNewPrivileges: false
  stopSignal: SIGQUIT
  stopTimeout: 1500ms
  ports:
    - {name: http, containerPort: 80, hostPort: 8080, hostIP: 127.0.0.1}
    - {containerPort: 53, hostPort: 53, protocol: udp, publishMode: host}
  endpointMode: dnsrr
  network: host
  secrets: [plain, {source: s, target: /run/s, mode: "0440", uid: www-data, gid: "33", onUpdate: signal, signal: HUP}]
  configs: [{source: c, onUpdate: none, env: C, version: 2}]
  registrySecret: pull
  pullPolicy: Always
  volumes: ["data:/data:ro", "/srv/files:/files"]
  tmpfs: ["/tmp:size=64M,mode=1777", {target: /run, readOnly: true}]
  healthCheck: {type: http, endpoint: "http://localhost:80/up?x=1", headers: {Host: a.b}, interval: 1m, timeout: 2s, retries: 4, startPeriod: 250ms}
  resources: {reservations: {cpus: 0.25, memory: 100000}, limits: {cpus: 2, memory: 3G}, pids: 100}
  restartPolicy: {condition: on-failure, delay: 2s, maxAttempts: 3}
  constraints: ["node.labels.zone==a"]
  allowFrom: ["*", prod/web]
  lostAfter: 2m
  lease: 30s
  readiness: listening
  readyTimeout: 1m
  drainDelay: 250ms
  autoscale: {min: 0, max: 4, cpu: 0.5, requestsPerSecond: 100, idleAfter: 10m}
  followImage: {every: 10m, minAge: 1h}
  placement: {spread: [node.labels.zone], maxPerNode: 2}
  dependsOn: [db, {name: report, condition: completed}]
  updateConfig:
    strategy: blue-green
    order: stop-first
    monitor: 0
    maxSurge: 25%
    maxUnavailable: 0
    parallelism: 2
    delay: 1s
    progressDeadline: 2m
    onFailure: pause
    failureThresholdPercent: 10
    canarySteps: [5, 50]
    canaryStabilityWindow: 5m
    blueGreenGracePeriod: 1h
    probation: 30m
    promotion: manual
---
apiVersion: warren.io/v1
kind: Service
metadata: {name: composed}
spec:
  image: a
  noEntrypoint: true
  stdinOpen: true
  groups: [audio, "44"]
  networkOf: vpn
  networks: [front]
  internal: true
  aliases: [my_app]
  extraHosts: [node=host-gateway]
  dnsSearch: [example.org]
  shmSize: 1G
  dockerDns: true
  dockerDefaults: true
  ipv4Only: true
  stopped: true
  backup: {mode: stop, command: [dump], timeout: 5m, maxPause: 10s}
  configs: [{source: c, target: /c, copy: true}]
  dependsOn: [{name: cache, optional: true}]
  tmpfs: [{target: /run, executable: true, uid: 1, gid: 2, sizePercent: 10}]
  readiness: settled
  serveUnready: true
  preferLocal: true
  healthCheck: {type: image, command: ["true"], keepUnhealthy: true}
  volumes: [{source: ./a, target: /a, digest: "sha256:0"}, {source: /b, target: /b, createSource: true}, {source: c, target: /c, noCopy: true}]
---
apiVersion: warren.io/v1
kind: Job
metadata: {name: report}
spec:
  image: a
  volumes: ["data:/data"]
  dependsOn: {db: started}
  retries: 2
  console: terminal
  deadline: 1h
  schedule: 30 2 * * *
  timeZone: Europe/Berlin
  overlap: replace
  missed: skip
  keep: 3
  suspended: true
--- {apiVersion: v1, kind: Job, metadata: {name: once}, spec: {image: a}}
---
apiVersion: warren.io/v1
kind: Ingress
metadata: {name: shop, labels: {a: b}}
spec:
  rules:
  - host: a.example
    paths:
    - path: /
      methods: [GET]
      headers: {x-canary: "1"}
      query: {v: "2"}
      backends: [{service: web, port: 80, weight: 9}, {service: web-next, port: 80}, {service: old, port: 80, weight: 0}]
    - {path: /api, serviceName: api, servicePort: 8000, mirror: {service: api-next, port: 8000, percent: 0}}
    - {path: /old, redirect: {scheme: https, host: b.example, status: 308}, replacePath: /new, rewriteLocation: true}
    - {path: /same, redirect: {}}
    - {path: /ui, webUi: true}
    - {path: /gone, respond: {status: 410}}
    - {path: '/users/\d+', pathType: RegularExpression, serviceName: api, servicePort: 8000}
    - {path: /robots.txt, pathType: Exact, respond: {body: "User-agent: *\nDisallow: /\n", contentType: text/plain}}
  tls: {secretName: certificate, clientCaSecret: partners, allowHttp: true, autoIssue: true, email: a@a.example}
  forwardAuth: {service: auth, port: 9091, path: "/verify?a=b", responseHeaders: [Remote-User]}
  compress: true
  timeouts: {request: 1m, backendRequest: 1500ms}
  maxConcurrentRequests: 50
  balancing: hash
  hashKey: {cookie: session}
  preferSameNode: true
  uptimeChecks: {paths: [/healthz], userAgents: [UptimeRobot]}
  routes: {declared: [/users/*/orders], learn: false}
  backendProtocol: h2c
  rateLimit: {requestsPerSecond: 5, burst: 9, key: {header: X-Api-Key}}
  retry: {codes: [502, 503], attempts: 2, backoff: 50ms}
  errorPages: [{codes: [502, 503], body: "<p>Sorry</p>", contentType: text/html, forContainers: true}]
  pause: 30s
  deniedClients: [192.0.2.0/24]
  cors:
    allowOrigins: ["https://*.example.com"]
    allowMethods: [PUT]
    allowHeaders: ["*"]
    exposeHeaders: [ETag]
    allowCredentials: true
    maxAge: 1h
  requestHeaders: {set: {X-Team: shop}, add: {Via: 1.1 shop}, remove: [Cookie]}
  responseHeaders: {remove: [Server]}
  allowedClients: [192.0.0.0/8]
  basicAuthSecret: users
  maxBodySize: 10M
--- {apiVersion: v1, kind: Service, metadata: {name: global}, spec: {image: a, mode: global}}
--- {apiVersion: v1, kind: Service, metadata: {name: tcp}, spec: {image: a, healthCheck: "tcp://:5432"}}
--- {apiVersion: v1, kind: Service, metadata: {name: grpc}, spec: {image: a, healthCheck: "grpc://:50051/a.B"}}
--- {apiVersion: v1, kind: Service, metadata: {name: server}, spec: {image: a, healthCheck: "grpc://:1"}}
--- {apiVersion: v1, kind: Service, metadata: {name: https}, spec: {image: a, healthCheck: "https://:443/"}}
--- {apiVersion: v1, kind: Service, metadata: {name: exec}, spec: {image: a, healthCheck: "exec:pg_isready -q"}}
--- {apiVersion: v1, kind: Ingress, metadata: {name: passed}, spec: {tls: {passthrough: true, proxyProtocol: true}, hashKey: {path: true}}}
--- {apiVersion: v1, kind: Ingress, metadata: {name: db}, spec: {tcp: {port: 1, backends: [{service: db, port: 2}], proxyProtocol: true, acceptProxyProtocol: true}}}
--- {apiVersion: v1, kind: Secret, metadata: {name: text, labels: {a: b}}, spec: {stringData: password}}
--- {apiVersion: v1, kind: Config, metadata: {name: binary}, spec: {data: AP+A/w==}}
--- {apiVersion: v1, kind: Volume, metadata: {name: plain}, spec: {}}
--- {apiVersion: v1, kind: Volume, metadata: {name: nfs, labels: {a: b}}, spec: {driver: local, driverOpts: {type: nfs}, exclusive: true, lease: 1m, node: n1}}
--- {apiVersion: v1, kind: Certificate, metadata: {name: own, labels: {a: b}}, spec: {certificate: "-----BEGIN\n", privateKey: "-----KEY\n"}}
--- {apiVersion: v1, kind: Certificate, metadata: {name: issued}, spec: {hosts: [a.example], email: a@a.example}}
--- {apiVersion: v1, kind: Secret, metadata: {name: other}, spec: {external: true}}
--- {apiVersion: v1, kind: Config, metadata: {name: other}, spec: {external: true}}
--- {apiVersion: v1, kind: Volume, metadata: {name: other}, spec: {external: true}}
--- {apiVersion: v1, kind: Certificate, metadata: {name: other}, spec: {external: true}}
