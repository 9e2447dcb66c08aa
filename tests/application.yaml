# nginx in front of an API that counts in Redis and keeps in PostgreSQL. REGISTRY and PORT stand for what the test has.
# To run it twice, apply it with `--stack prod` and with `--stack staging`: only the published port must differ.
apiVersion: warren.io/v1
kind: Secret
metadata: {name: db-password}
spec: {stringData: correct horse battery staple}
---
apiVersion: warren.io/v1
kind: Secret
metadata: {name: api-key}
spec: {stringData: first-key}
---
apiVersion: warren.io/v1
kind: Config
metadata: {name: greeting}
spec: {stringData: hello}
---
apiVersion: warren.io/v1
kind: Config
metadata: {name: nginx.conf}
spec:
  stringData: |
    user demo;
    worker_processes 2;
    error_log stderr;
    pid /run/nginx.pid;
    events { worker_connections 512; }
    http {
      access_log off;
      server {
        listen 80;
        listen [::]:80;
        location = /up { return 200 "up\n"; }
        location / { proxy_pass http://api:8000; }
      }
    }
---
apiVersion: warren.io/v1
kind: Volume
metadata: {name: db}
spec: {}
---
apiVersion: warren.io/v1
kind: Volume
metadata: {name: redis}
spec: {}
---
apiVersion: warren.io/v1
kind: Service
metadata: {name: db, labels: {app: shop}}
spec:
  image: REGISTRY/postgres:15
  constraints: ["node.hostname==node-1"]
  volumes: ["db:/data"]
  secrets: [db-password]
  endpointMode: vip
  healthCheck: {type: exec, command: [/usr/lib/postgresql/bin/pg_isready, -h, localhost], interval: 1s, startPeriod: 60s}
  resources: {limits: {memory: 512M}}
---
apiVersion: warren.io/v1
kind: Service
metadata: {name: redis, labels: {app: shop}}
spec:
  image: REGISTRY/redis:7
  constraints: ["node.hostname==node-1"]
  volumes: ["redis:/data"]
  endpointMode: vip
  healthCheck: "tcp://:6379"
---
apiVersion: warren.io/v1
kind: Service
metadata: {name: api, labels: {app: shop}}
spec:
  image: REGISTRY/api:1
  replicas: 2
  env: {VERSION: 1}
  secrets: [db-password, api-key]
  configs: [greeting]
  endpointMode: vip
  healthCheck: {type: http, endpoint: "http://:8000/health", interval: 1s, startPeriod: 60s}
---
apiVersion: warren.io/v1
kind: Service
metadata: {name: front, labels: {app: shop}}
spec:
  image: REGISTRY/nginx:1
  replicas: 2
  configs: [{source: nginx.conf, target: /etc/nginx/nginx.conf}]
  ports: ["PORT:80"]
  stopSignal: QUIT
  healthCheck: {type: http, endpoint: "http://:80/up", interval: 1s, startPeriod: 60s}
