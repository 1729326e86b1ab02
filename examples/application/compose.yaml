# An application with its store. `apply` creates the bucket and the key of store.yaml first.
#     test -e .env || (umask 077; printf '%s\n' APP_SECRET=$(openssl rand -hex 16) ADMIN_TOKEN=$(openssl rand -hex 32) > .env)
#     docker compose up --build
# Then open http://localhost:8080. Each later command of Compose reads the two secrets from .env.

x-image: &image
  image: dynamo-node
  # Never pull: without a registry in its name, that would be somebody else's image.
  pull_policy: never

# For the services that mount a file of the clone. After a clone with umask 027, the image's user
# cannot read it. They therefore run as root, with no privilege but that of accessing files.
x-reader: &reader
  <<: *image
  user: "0:0"
  cap_drop: [ALL]
  cap_add: [DAC_OVERRIDE]

services:
  store:
    <<: *image
    build: ../..
    hostname: store
    restart: unless-stopped
    stop_grace_period: 5m
    environment:
      DYNAMO_ADMIN_TOKEN: &token ${ADMIN_TOKEN:?put it into .env, as the top of compose.yaml shows}
      DYNAMO_ACCESS: keys
      # Only this machine reaches the ports, and its browser does not know the node's authority.
      DYNAMO_TLS_REQUIRED: "false"
      # There is no other node to which clients could move.
      DYNAMO_LIMITS_SHUTDOWN_DELAY: "0"
    ports: ["127.0.0.1:8001:8001", "127.0.0.1:9001:9001"]
    volumes: ["store:/data"]

  apply:
    <<: *reader
    command: [dynamo, apply, /store.yaml, --wait, "300"]
    environment:
      # The admin token is sent only over TLS. The store writes its authority into its volume.
      DYNAMO_NODE: https://store:8001
      DYNAMO_CA: /store/secrets/ca.pem
      DYNAMO_ADMIN_TOKEN: *token
      APP_SECRET: &secret ${APP_SECRET:?put it into .env, as the top of compose.yaml shows}
    # Without a mount at /data, each `down` would leave an anonymous volume.
    volumes: ["./store.yaml:/store.yaml:ro", "store:/store:ro", {type: tmpfs, target: /data}]
    healthcheck: {disable: true}
    depends_on: [store]

  app:
    # Your application has its own image, and so needs neither mounts nor root.
    <<: *reader
    command: [python, /app.py]
    restart: unless-stopped
    environment:
      APP_SECRET: *secret
      APP_ADDRESS: 0.0.0.0
      S3_ENDPOINT: http://store:9001
      S3_PUBLIC_ENDPOINT: http://localhost:9001
    ports: ["127.0.0.1:8080:8080"]
    volumes: ["./app.py:/app.py:ro", {type: tmpfs, target: /data}]
    healthcheck: {disable: true}
    depends_on: {apply: {condition: service_completed_successfully}}

volumes: {store: {}}
