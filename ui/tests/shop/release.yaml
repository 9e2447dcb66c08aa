# A later release of `catalog` in shop.yaml.
apiVersion: warren.io/v1
kind: Service
metadata: { name: catalog, labels: { team: storefront } }
spec:
  image: localhost/shop:2.5.0
  pullPolicy: Never
  replicas: 2
  ports: [8080]
  resources: { limits: { memory: 256M }, reservations: { cpus: 0.1, memory: 128M } }
  env:
    NEEDS: cache:6379=70 db:5432=30
    WORK_MS: 5
    STOP_MS: 60
    MEMORY_MIB: 31
  allowFrom: [analytics]
  secrets: [db-password]
  healthCheck: { type: tcp, endpoint: "tcp://:8080" }
