#!/bin/sh
# A disaster recovery drill: two sites mirror a bucket, and the first is lost and rebuilt.
#
#     PATH=.venv/bin:$PATH sh examples/second_site.sh
#
# Each site is one node on this machine, in a temporary directory. Real sites need keys, so there
# you also set DYNAMO_ADMIN_TOKEN and DYNAMO_REMOTE_KEY. docs/guides/mirrors.md explains each step.
set -eu

# The ports of each site: its API, its S3 API, and its cluster port.
FIRST=${FIRST:-"8101 9101 7101"}
SECOND=${SECOND:-"8201 9201 7201"}

work=$(mktemp -d)
trap 'stop first TERM; stop second TERM; rm -rf "$work"' EXIT
trap 'exit 1' INT TERM

start() {  # NAME API S3 CLUSTER
    cat > "$work/$1.yaml" <<END
node: {name: $1, data_dir: $work/$1, processes: 1}
listen: {api: 127.0.0.1:$2, s3: 127.0.0.1:$3, cluster: 127.0.0.1:$4}
cluster: {name: $1}
access: local
END
    twistd -n --pidfile= dynamo --conf "$work/$1.yaml" > "$work/$1.log" 2>&1 &
    echo $! > "$work/$1.pid"
    DYNAMO_NODE=127.0.0.1:$2 dynamo wait --timeout 60
}

stop() {  # NAME SIGNAL
    if [ -f "$work/$1.pid" ]; then
        kill "-$2" "$(cat "$work/$1.pid")" || true
        wait "$(cat "$work/$1.pid")" 2> /dev/null || true
        rm "$work/$1.pid"
    fi
}

first() { DYNAMO_NODE=127.0.0.1:${FIRST%% *} dynamo "$@"; }
second() { DYNAMO_NODE=127.0.0.1:${SECOND%% *} dynamo "$@"; }
first_s3=http://127.0.0.1:$(echo "$FIRST" | cut -d ' ' -f 2)
second_s3=http://127.0.0.1:$(echo "$SECOND" | cut -d ' ' -f 2)

echo "1. Two sites, which mirror the bucket to each other."
start first $FIRST
start second $SECOND
first bucket make papers --conflicts latest --versioning on
echo "the contract" | first cp - papers/contract.txt
echo "a draft" | first cp - papers/draft.txt
first mirror add papers "$second_s3" < /dev/null
second mirror add papers "$first_s3" < /dev/null
first mirror wait papers

echo "2. The first site burns. Clients turn to the second, which needs no command for that."
stop first KILL
rm -rf "$work/first" "$work"/first.yaml*
second cp papers/contract.txt -
echo "the claim" | second cp - papers/insurance.txt
second rm papers/draft.txt

echo "3. The first site is built again, empty. The second one fills it."
start first $FIRST
second mirror add papers "$first_s3" < /dev/null
second mirror wait papers
second mirror verify papers

echo "4. The first site mirrors again, and clients can return to it."
first mirror add papers "$second_s3" < /dev/null
first ls papers
first versions papers/draft.txt
