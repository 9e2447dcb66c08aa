name: process
version: "3"
include: [included.yml]
services:
  words:
    image: localhost/probe
    attach: false
    platform: linux
    pull_policy: missing
    runtime: runc
    entrypoint: /probe first
    command: second "third one"
    working_dir: /new/directory
    env_file: app.env
    environment: {FROM_IMAGE: replaced, EMPTY: ""}
    labels: {a: b}
    label_file: app.labels
    init: true
    stdin_open: true
    stop_signal: SIGUSR1
    stop_grace_period: 1m
    restart: always
  named-user:
    image: localhost/probe
    entrypoint: []
    command: /probe
    user: app
    group_add: [audio, "4000"]
  given-group:
    extends: named-user
    user: "1000:29"
    read_only: true
    security_opt: [no-new-privileges]
  capable-user:
    image: localhost/probe
    user: "1234"
    cap_drop: [ALL]
    cap_add: [CHOWN, DAC_OVERRIDE]
    environment: {CHECK: say "writes /etc/passwd" can touch /etc/passwd}
  inactive:
    image: localhost/absent
    profiles: [other]
