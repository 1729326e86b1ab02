# Three nodes on this machine:
#     docker compose up --build
# Then open http://localhost:8001. S3 clients use http://localhost:9001. Only this machine can reach the
# ports, because with DYNAMO_ACCESS open, anybody who reaches them can read and change all files.
# conf/compose/upgrade.sh replaces running nodes one after the other.

x-node: &node
  # Only the service `secret` builds the image, because several builds of one tag can collide.
  image: dynamo-node
  # Never pull: without a registry in its name, that would be somebody else's image.
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 5m
  environment:
    DYNAMO_JOIN: n1:7001,n2:7001,n3:7001
    DYNAMO_ACCESS: open
    DYNAMO_CLUSTER_SECRET_FILE: /secrets/cluster
  depends_on: {secret: {condition: service_completed_successfully}}

services:
  secret:  # makes the secret that the nodes share, and ends
    build: .
    image: dynamo-node
    pull_policy: never
    command:
      - sh
      - -ec
      - |
        test -s /secrets/cluster || head -c 32 /dev/urandom | base64 > /secrets/cluster
        chmod 600 /secrets/cluster
        sync /secrets/cluster /secrets
    # Without the second mount, each `down` would leave an anonymous volume.
    volumes: ["secrets:/secrets", {type: tmpfs, target: /data}]
  n1:
    <<: *node
    hostname: n1
    ports: ["127.0.0.1:8001:8001", "127.0.0.1:9001:9001"]
    volumes: ["n1:/data", "secrets:/secrets:ro"]
  n2:
    <<: *node
    hostname: n2
    ports: ["127.0.0.1:8002:8001", "127.0.0.1:9002:9001"]
    volumes: ["n2:/data", "secrets:/secrets:ro"]
  n3:
    <<: *node
    hostname: n3
    ports: ["127.0.0.1:8003:8001", "127.0.0.1:9003:9001"]
    volumes: ["n3:/data", "secrets:/secrets:ro"]

volumes: {n1: {}, n2: {}, n3: {}, secrets: {}}
