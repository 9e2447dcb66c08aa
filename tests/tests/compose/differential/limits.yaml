services:
  short:
    image: localhost/probe
    cpus: 0.75
    mem_limit: 64m
    mem_reservation: 16m
    pids_limit: 100
    shm_size: 8m
    ulimits: {nofile: {soft: 500, hard: 600}}
    sysctls: {net.core.somaxconn: 321}
    environment: {CHECK: say somaxconn cat /proc/sys/net/core/somaxconn}
  quota:
    image: localhost/probe
    cpu_quota: 40000
    cpu_period: 50000
    cap_add: [NET_ADMIN]
    devices:
      - {source: /dev/zero, target: /dev/other, permissions: r}
      - /dev/net:/dev/links
  deployed:
    image: localhost/probe
    deploy:
      mode: replicated
      replicas: 1
      labels: {a: b}
      placement:
        constraints: [node.platform.os == linux]
        preferences: [{spread: node.labels.zone}]
        max_replicas_per_node: 2
      resources:
        limits: {cpus: "0.9", memory: 48m, pids: 90}
        reservations: {cpus: "0.1", memory: 8m}
      restart_policy: {condition: on-failure, delay: 1s, max_attempts: 2}
      update_config: {order: stop-first, parallelism: 1, delay: 1s, monitor: 1s, failure_action: pause}
