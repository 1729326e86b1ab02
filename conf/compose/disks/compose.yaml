# One server with several disks: a node for each disk, behind one address, with TLS and keys. Each
# file is on three disks. docs/guides/containers.md has the steps.
# Beside this file is a file `.env` like env.example. To upgrade, run ../upgrade.sh.

name: dynamo-disks

x-node: &node
  image: dynamo-node
  # Never pull: without a registry in its name, that would be somebody else's image.
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 5m
  # The balancer finds all nodes under this name.
  networks: {default: {aliases: [nodes]}}
  # The image checks only that the process runs. This check also fails with a full or dead disk.
  healthcheck:
    test:
      - CMD
      - python
      - -c
      - >-
        import urllib.request as r;
        r.build_opener(r.ProxyHandler({})).open('http://127.0.0.1:8001/readyz', timeout=4)
    interval: 10s
    timeout: 5s
    retries: 2
    start_period: 5m
  environment:
    DYNAMO_JOIN: disk1:7001,disk2:7001,disk3:7001
    DYNAMO_CLUSTER_JOIN_ONLY: ${JOIN_ONLY:-}
    DYNAMO_ADVERTISE_NAMES: ${HOST_NAMES:?give the names of this server in .env}
    DYNAMO_CLUSTER_NAME: ${CLUSTER:?give the cluster a name in .env}
    DYNAMO_CLUSTER_SECRET: ${SECRET:?give the cluster a secret in .env}
    DYNAMO_ADMIN_TOKEN: ${ADMIN_TOKEN:?give the cluster an admin token in .env}
    DYNAMO_METRICS_TOKEN: ${METRICS_TOKEN:-}
    DYNAMO_ACCESS: keys
    DYNAMO_REPAIR_REBUILD_AFTER: ${REBUILD_AFTER:-}
    # These two let the `dynamo` CLI in the container query the other nodes.
    DYNAMO_NODE: https://127.0.0.1:8001
    DYNAMO_CA: /data/secrets/ca.pem

services:
  disk1:
    <<: *node
    # Only one service builds the image, because several builds of one tag can collide.
    build: ../../..
    hostname: disk1
    volumes: ["${DISK1:?give each disk a directory in .env}:/data"]
  disk2:
    <<: *node
    hostname: disk2
    volumes: ["${DISK2:?give each disk a directory in .env}:/data"]
  disk3:
    <<: *node
    hostname: disk3
    volumes: ["${DISK3:?give each disk a directory in .env}:/data"]
  # It depends on no node, so that it also starts while a disk is missing.
  balancer:
    image: haproxy:3.2
    restart: unless-stopped
    ports: ["8001:8001", "9001:9001"]
    volumes: ["./haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro"]
    # After a clone with umask 027, the image's user 99 cannot read that file. So HAProxy starts as
    # root, and then serves clients as user 99.
    user: "0:0"
    cap_drop: [ALL]
    cap_add: [DAC_OVERRIDE, KILL, SETGID, SETUID]
    command:
      - sh
      - -ec
      - |
        echo global > /dev/shm/user.cfg
        if [ "$$(id -u)" = 0 ]; then printf 'uid 99\ngid 99\n' >> /dev/shm/user.cfg; fi
        exec haproxy -W -db -f /usr/local/etc/haproxy/haproxy.cfg -f /dev/shm/user.cfg
