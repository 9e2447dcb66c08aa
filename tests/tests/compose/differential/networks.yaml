x-peer: &peer
  image: localhost/probe
  entrypoint: httpd -f -h /www
  init: true
services:
  peer:
    <<: *peer
    container_name: boxed
    expose: [80]
    ports:
      - {target: 80, published: "8081", protocol: tcp, mode: host, name: web, app_protocol: http}
      - {target: 80, published: "8082", host_ip: 127.0.0.1}
    networks: {front: {aliases: [nick]}}
  peers:
    <<: *peer
    scale: 2
    deploy: {endpoint_mode: dnsrr}
    networks: [back]
  client:
    image: localhost/probe
    hostname: own.example.test
    links: ["peer:linked"]
    depends_on: [peers]
    dns_search: [example.test]
    extra_hosts: ["fixed=192.0.2.7", "machine=host-gateway"]
    networks: [front, outside]
    environment:
      CHECK: >-
        for name in peer boxed nick linked machine:8081; do reach $$name; done; miss peers; miss machine:8082;
        say "AAAA of peer" lookup peer aaaa; say searches grep -o example.test /etc/resolv.conf
  inner:
    image: localhost/probe
    networks: [back]
    environment: {CHECK: say replicas eventually count peers 2; reach peers; miss peer}
  dual:
    image: localhost/probe
    networks: [six]
  guest:
    image: localhost/probe
    network_mode: service:peer
    environment: {CHECK: reach 127.0.0.1}
  host:
    image: localhost/probe
    network_mode: host
    environment: {ON_HOST: "yes", CHECK: "reach 127.0.0.1:8082"}
  alone:
    image: localhost/probe
    network_mode: none
networks:
  front: {name: custom, driver: bridge, attachable: true}
  back: {internal: true}
  outside: {external: true}
  six: {enable_ipv6: true, ipam: {config: [{subnet: "fd00:6::/64"}]}}
