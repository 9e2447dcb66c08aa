services:
  configs:
    image: localhost/probe
    configs:
      - script
      - {source: inline, target: /etc/app/app.conf}
      - {source: program, target: /usr/local/bin/program, mode: 0755}
      - {source: variable, target: /variable, uid: "1000", gid: "29", mode: 0440}
    environment:
      CHECK: >-
        file /etc/app/app.conf; file /variable; say script /script; say program program;
        say edits can sed -i s/one/two/ /etc/app/app.conf
  secrets:
    image: localhost/probe
    secrets:
      - token
      - {source: variable, target: other, uid: "1000", gid: "29", mode: 0400}
    volumes: ["./site/index.html:/run/secrets/beside:ro"]
    environment: {CHECK: for path in /run/secrets/*; do file $$path; done}
configs:
  script: {file: script, name: renamed, labels: {a: b}}
  inline: {content: one}
  program: {content: "#!/bin/sh\necho ran\n"}
  variable: {environment: VALUE}
secrets:
  token: {file: token, name: renamed, labels: {a: b}}
  variable: {environment: VALUE}
