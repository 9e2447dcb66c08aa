services:
  peer:
    image: localhost/probe
    volumes: ["shared:/absent", "lent:/lent"]
  volumes:
    image: localhost/probe
    user: app
    depends_on: [peer]
    volumes_from: ["peer:ro"]
    volumes:
      - shared:/srv/a
      - bound:/srv/b
      - {type: volume, source: bare, target: /srv/c, volume: {nocopy: true}}
      - /srv/d
      - outside:/srv/e:ro
      - fresh:/fresh
    environment: {CHECK: for path in /srv/* /fresh; do file $$path; done}
  binds:
    image: localhost/probe
    user: "1000:1000"
    volumes:
      - ./data:/srv/a
      - ./conf.d:/srv/b
      - {type: bind, source: ./site, target: /site, read_only: true, consistency: cached}
      - {type: bind, source: $OUTSIDE/new, target: /new, bind: {create_host_path: true}}
    environment:
      CHECK: >-
        for path in /srv/a /srv/b /site /new; do file $$path; done;
        say "writes data" can touch /srv/a/written; say link readlink /site/.venv/python
  memory:
    image: localhost/probe
    tmpfs: [/plain, "/owned:uid=1000,gid=29,mode=750,size=25%,exec", /srv/a]
    volumes: [{type: tmpfs, target: /long, tmpfs: {size: 4m, mode: 0700}}]
    environment: {CHECK: for path in /plain /owned /long /srv/a; do file $$path; done; touch /plain/gone}
volumes:
  shared: {name: custom, labels: {a: b}}
  lent:
  bare:
  fresh:
  outside: {external: true}
  bound: {driver: local, driver_opts: {type: none, o: bind, device: $OUTSIDE/empty}}
