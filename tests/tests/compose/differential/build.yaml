services:
  built:
    build:
      context: .
      dockerfile: Recipe
      target: first
      args: {WORD: given}
      labels: {a: b}
      extra_hosts: ["builder.test=192.0.2.9"]
      network: host
      no_cache: true
      pull: false
      shm_size: 8m
    environment: {CHECK: file /built}
