# One node on each of several machines, with TLS and keys. docs/guides/containers.md has the steps.
# Each machine has this file, and beside it a file `.env` like env.example.
# To upgrade, run ./upgrade.sh on one machine after the other.

name: dynamo

services:
  node:
    build: ../..
    image: dynamo-node
    # Never pull: without a registry in its name, that would be somebody else's image.
    pull_policy: never
    restart: unless-stopped
    stop_grace_period: 5m
    # Gossip uses UDP, and needs the real addresses of the other machines.
    network_mode: host
    environment:
      DYNAMO_NAME: ${NODE_NAME:?give each machine a name of its own in .env}
      DYNAMO_NODE_ZONE: ${ZONE:-z1}
      DYNAMO_NODE_PROCESSES: ${PROCESSES:-}
      DYNAMO_ADVERTISE_API: ${ADDRESS:?give the address of this machine in .env}:8001
      DYNAMO_ADVERTISE_S3: ${ADDRESS}:9001
      DYNAMO_ADVERTISE_CLUSTER: ${ADDRESS}:7001
      DYNAMO_JOIN: ${SEEDS:?list the first machines in .env}
      DYNAMO_CLUSTER_JOIN_ONLY: ${JOIN_ONLY:-}
      DYNAMO_CLUSTER_NAME: ${CLUSTER:?give the cluster a name in .env}
      DYNAMO_CLUSTER_SECRET: ${SECRET:?give all machines the same secret in .env}
      DYNAMO_ADMIN_TOKEN: ${ADMIN_TOKEN:?give all machines the same admin token in .env}
      DYNAMO_METRICS_TOKEN: ${METRICS_TOKEN:-}
      DYNAMO_ACCESS: keys
      DYNAMO_REPAIR_REBUILD_AFTER: ${REBUILD_AFTER:-}
      # These two let the `dynamo` CLI in the container query the other nodes.
      DYNAMO_NODE: https://127.0.0.1:8001
      DYNAMO_CA: /data/secrets/ca.pem
    volumes: ["data:/data"]

volumes: {data: {}}
