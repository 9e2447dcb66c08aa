# tests/src/bin/warren-shop explains the variables. `search.internal` does not resolve, on purpose.
apiVersion: warren.io/v1
kind: Service
metadata: { name: web, labels: { team: storefront } }
spec:
  image: localhost/shop:2.4.0
  pullPolicy: Never
  replicas: 3
  ports: [8080]
  resources: { limits: { memory: 128M }, reservations: { cpus: 0.1, memory: 128M } }
  env:
    NEEDS: catalog:8080=70 cart:8080=30 checkout:8080=20
    USES: search.internal:8080=8
    WORK_MS: 12
    STOP_MS: 120
    MEMORY_MIB: 46
  updateConfig: { monitor: 1s }
---
apiVersion: warren.io/v1
kind: Service
metadata: { name: catalog, labels: { team: storefront } }
spec:
  image: localhost/shop:2.4.0
  pullPolicy: Never
  replicas: 2
  ports: [8080]
  resources: { limits: { memory: 128M }, reservations: { cpus: 0.1, memory: 128M } }
  env:
    NEEDS: cache:6379=70 db:5432=30
    WORK_MS: 6
    STOP_MS: 60
    MEMORY_MIB: 31
  allowFrom: [analytics]
---
apiVersion: warren.io/v1
kind: Service
metadata: { name: cart, labels: { team: storefront } }
spec:
  image: localhost/shop:2.4.0
  pullPolicy: Never
  replicas: 2
  ports: [8080]
  resources: { limits: { memory: 128M }, reservations: { cpus: 0.1, memory: 128M } }
  env:
    NEEDS: cache:6379=100
    WORK_MS: 3
    STOP_MS: 30
    MEMORY_MIB: 18
---
apiVersion: warren.io/v1
kind: Service
metadata: { name: checkout, labels: { team: orders } }
spec:
  image: localhost/shop:2.4.0
  pullPolicy: Never
  replicas: 2
  ports: [8080]
  resources: { limits: { memory: 128M }, reservations: { cpus: 0.1, memory: 128M } }
  env:
    NEEDS: db:5432=100 payments:8080=70
    WORK_MS: 20
    STOP_MS: 200
    MEMORY_MIB: 24
  secrets: [db-password]
---
apiVersion: warren.io/v1
kind: Service
metadata: { name: payments, labels: { team: orders } }
spec:
  image: localhost/shop:2.4.0
  pullPolicy: Never
  replicas: 1
  ports: [8080]
  resources: { limits: { memory: 128M }, reservations: { cpus: 0.1, memory: 128M } }
  env:
    NEEDS: api.bank.example:8443=100
    WORK_MS: 15
    MEMORY_MIB: 14
---
apiVersion: warren.io/v1
kind: Service
metadata: { name: cache, labels: { team: platform } }
spec:
  image: localhost/shop:2.4.0
  pullPolicy: Never
  replicas: 1
  ports: [6379]
  resources: { limits: { memory: 256M }, reservations: { cpus: 0.1, memory: 256M } }
  env:
    PORT: 6379
    MEMORY_MIB: 64
---
apiVersion: warren.io/v1
kind: Service
metadata: { name: db, labels: { team: platform } }
spec:
  image: localhost/shop:2.4.0
  pullPolicy: Never
  replicas: 1
  ports: [5432]
  resources: { limits: { memory: 1G }, reservations: { cpus: 0.1, memory: 1G } }
  env:
    PORT: 5432
    WORK_MS: 4
    MEMORY_MIB: 140
  volumes: [db-data:/data]
  secrets: [db-password]
---
apiVersion: warren.io/v1
kind: Volume
metadata: { name: db-data }
spec: {}
---
apiVersion: warren.io/v1
kind: Secret
metadata: { name: db-password }
spec: { stringData: correct horse battery staple }
---
apiVersion: warren.io/v1
kind: Job
metadata: { name: migrate }
spec:
  image: localhost/warren-demo:latest
  pullPolicy: Never
  command: [echo, applied 3 migrations]
---
apiVersion: warren.io/v1
kind: Ingress
metadata: { name: storefront }
spec:
  rules:
    - host: shop.example.com
      paths: [{ path: /, serviceName: web, servicePort: 8080 }]
    - host: api.shop.example.com
      paths: [{ path: /products, serviceName: catalog, servicePort: 8080 }]
  tls: { secretName: shop-tls }
