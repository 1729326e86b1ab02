#!/bin/sh
# Builds the image, and replaces one node after the other, each only while all nodes are well.
# `docker compose up` would stop them all at once, and would not look at other machines.
# Run it in the folder of the compose file. Its arguments go to `dynamo wait`, as in --timeout 600.
set -eu

docker compose build
services=$(docker compose config --services)
running=$(docker compose ps --services --status running)
nodes=$(echo "$services" | grep -vx secret | sort)

replace() {
    docker compose up --detach --no-deps --no-build "$1"
}

# A node that is down takes nothing more away, and the new image or settings may mend it.
for node in $nodes; do
    echo "$running" | grep -qx "$node" || replace "$node"
done
for node in $nodes; do
    if echo "$running" | grep -qx "$node"; then
        docker compose exec -T "$node" dynamo wait "$@"
        replace "$node"
    fi
    docker compose exec -T "$node" dynamo wait "$@"
done
