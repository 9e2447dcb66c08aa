apiVersion: warren.io/v1
kind: Service
metadata: { name: reports, labels: { team: data } }
spec:
  image: localhost/shop:2.4.0
  pullPolicy: Never
  replicas: 1
  ports: [8080]
  resources: { limits: { memory: 128M }, reservations: { cpus: 0.1, memory: 128M } }
  env:
    NEEDS: catalog.shop.warren:8080=100
    WORK_MS: 60
    MEMORY_MIB: 37
---
apiVersion: warren.io/v1
kind: Job
metadata: { name: export }
spec:
  image: localhost/warren-demo:latest
  pullPolicy: Never
  schedule: "*/2 * * * *"
  command: [sh, -c, sleep 2; echo exported the orders]
---
apiVersion: warren.io/v1
kind: Ingress
metadata: { name: reports }
spec:
  rules:
    - host: reports.example.com
      paths: [{ path: /, serviceName: reports, servicePort: 8080 }]
