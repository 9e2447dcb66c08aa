services:
  peer-done:
    image: localhost/probe
    entrypoint: touch /marks/completed
    volumes: ["marks:/marks"]
  peer-healthy:
    image: localhost/probe
    volumes: ["marks:/marks"]
    healthcheck: {test: touch /marks/healthy, interval: 2s, timeout: 30s, retries: 3, start_period: 1s}
  peer-failed:
    image: localhost/probe
    entrypoint: "false"
  last:
    image: localhost/probe
    volumes: ["marks:/marks"]
    healthcheck: {disable: true}
    depends_on:
      peer-done: {condition: service_completed_successfully}
      peer-healthy: {condition: service_healthy, restart: true}
      peer-failed: {condition: service_completed_successfully, required: false}
    environment: {CHECK: say marks ls /marks}
volumes:
  marks:
