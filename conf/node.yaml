# The configuration of one node. Start it with: twistd -n dynamo --conf conf/node.yaml
#
# This file shows every setting with its default, apart from `access` and the two required ones,
# listen.api and listen.cluster.
# If a key or value is invalid, the node does not start, and prints a one-line error with the line
# number, the key and the fix.
#
# Sizes and times may have units: 5GiB, 500ms, 7d. ${NAME} in a value stands for an environment
# variable, except in 'single quotes'. Variables also override settings: DYNAMO_LISTEN_API overrides
# listen.api, and so on. docs/reference/configuration.md explains this, and lists the settings that
# should be equal on all nodes.

node:
  name: null               # unique in the cluster; null: the name of this host
  data_dir: null           # data directory, created if it is missing; null: ./data/NAME
                           # A relative path is resolved against the directory of this file.
  zone: z1                 # nodes that can fail together, such as one rack, have the same zone;
                           # the replicas of an object go to different zones if there are enough
  weight: 1.0              # share of the data, relative to other nodes; 2.0 stores twice as much
  processes: 1             # number of processes; each uses one core and stores part of the node's
                           # data. auto: one per available core. They share `limits` and the client
                           # ports. Each additional process needs its own
                           # cluster port, 10 above the last: 7011, 7021 ... (docs/guides/operations.md)
  disks: []                # empty directories, one per disk, that hold the data instead of data_dir,
                           # e.g. [/mnt/a, /mnt/b]. Disks are weighted by size. Each gets a process
                           # and a cluster port, regardless of `processes`. To remove one, use
                           # `dynamo disk remove` (docs/guides/disks.md)
  metadata_dir: null       # directory on an SSD for the databases of all disks and processes, e.g.
                           # /mnt/ssd/dynamo; null: each is beside its chunks. A restart moves them
  compress: false          # compress new files above 64 KiB with zstd if that saves an eighth

listen:                    # host:port where this node listens; put IPv6 in quotes: "[::1]:8001"
  api: 127.0.0.1:8001      # for clients: REST, web console and metrics (TCP)
  cluster: 127.0.0.1:7001  # for other nodes: gossip (UDP) and HTTP (TCP) on the same port number
  s3: null                 # for S3 clients, e.g. 127.0.0.1:9001 (TCP); null: no S3
  admin: null              # separate admin port, e.g. 127.0.0.1:8101 (TCP). `api` then rejects
                           # requests that need the admin token. null: `api` serves them too

access: local              # keys, the default: clients need an access key (docs/guides/access-control.md)
                           # local: no keys. Only on loopback, and not through a proxy
                           # open: anyone who can reach a client port has full access

advertise:                 # set these if others reach this node at another address than `listen`,
                           # for example behind NAT, or if `listen` is 0.0.0.0
  api: null                # null: same as listen.api
  cluster: null            # null: same as listen.cluster
  s3: null                 # null: same as listen.s3
  names: []                # additional host names that clients use, e.g. [store.example.com]
                           # IP addresses, localhost, node.name and the hosts in the addresses above
                           # always work. A request for any other host name gets status 421.

http:
  trusted_proxies: []      # IP addresses or networks of load balancers only, e.g. [192.0.2.5].
                           # Their X-Forwarded-* headers identify the client for policies and the
                           # audit log (docs/guides/load-balancers.md)

tls:                       # PEM files for client connections. null: plain HTTP for local clients,
                           # and a generated certificate for remote ones
  cert: null               # the certificate, followed by its intermediate certificates
  key: null                # its private key; both files are reloaded when they change
  required: true           # false: other machines may use plain HTTP too, also for secrets. Only for
                           # a network that you trust, such as that of one compose file

bootstrap:                 # created before the node becomes ready (docs/guides/containers.md)
  key_id: null             # an access key that owns all buckets and may create more. If set, `access: local`
  key_secret: null         # requires keys too. Minimum lengths: 3 for the id, 8 for the secret
  key_secret_file: null    # a file with the secret, instead of key_secret
  buckets: []              # e.g. [photos, logs]. Created as if by S3 CreateBucket

cluster:
  name: demo               # the same on all nodes; nodes with another cluster name are ignored
                           # It cannot be changed. `dynamo init` generates one for a new cluster.
  seeds: []                # cluster addresses of some members, e.g. [192.0.2.10:7001]
                           # A new node joins through them. This node's own address may be in the
                           # list. A new cluster forms once all of them have answered, and at once
                           # if the list is empty.
  join_only: false         # true: a new node never bootstraps a cluster, and waits for an existing
                           # one. The command from `dynamo invite` sets it
  secret: null             # long random string shared by all nodes; it encrypts internode traffic.
                           # To rotate it without downtime, give a list. The node uses
                           # the first and accepts all. null: the one in DATA_DIR/secrets/cluster,
                           # which the first node generates if other machines can reach it
                           # [null]: no secret, although other machines can reach the node
  secret_file: null        # a file with the secret, instead of `secret`
  tls:                     # PEM files for connections between nodes, if you sign the certificates
                           # of nodes yourself (docs/reference/security.md). null: each node derives its
                           # own from the secret. All files are reloaded when they change
    ca: null               # the CA of the certificates of all nodes. Use it for nothing else
    cert: null             # the certificate of this node, which contains node.name
    key: null              # its private key
  admin_token: null        # administrator credential if `access` is keys, at least 16 characters
                           # null: the one that the first node of the cluster generated
  admin_token_file: null
  metrics_token: null      # credential for GET /metrics only
  metrics_token_file: null
  partitions: 1024         # number of partitions of the hash ring: a power of two up to
                           # 65536, the same on all nodes. It can never be changed later. For an
                           # even spread, choose at least 100 for each node you may ever have.

replication:               # defaults; a bucket or a single request can choose other values
  n: 3                     # replication factor; with fewer nodes than this, one on each node
  r: quorum                # replicas that must answer a read: a number up to n, or quorum (majority)
  w: quorum                # replicas that must be on disk before a write succeeds: same choices
  quorum: sloppy           # sloppy: if an owner is down, a fallback node takes its place
                           # strict: only owners count towards a quorum

gossip:                    # failure detection (SWIM): detection time versus traffic
  profile: lan             # timing profile: lan, wan (several sites) or local (one machine)
                           # A value other than null below replaces one timing of the profile. The
                           # numbers in brackets are those of lan. n is the number of live members.
  probe_interval: null     # seconds from one probe of another member to the next (1.0)
  probe_timeout: null      # seconds until an unanswered probe is retried indirectly (0.3)
  probe_deadline: null     # seconds until a member that has not answered is suspected (0.7)
  indirect_probes: null    # other members that are asked to probe it as well (3)
  stream_probe: null       # also probe it by TCP; if false, blocked UDP looks like a crash (true)
  suspicion_multiplier: null      # A suspected member is declared dead after at least
                                  # this * max(1, log10(n)) * probe_interval seconds (1.6)
  suspicion_max_multiplier: null  # and after at most this many times that minimum (6.0)
  confirmations: null      # further members that must suspect it to bring the wait down to the
                           # minimum (3)
  gossip_interval: null    # seconds between packets that only carry updates (0.2)
  gossip_fanout: null      # members that get such a packet each time (3)
  retransmit_multiplier: null     # each member sends an update this * ceil(log10(n + 1)) times (4)
  exchange_interval: null  # seconds between full comparisons of the member list (30)
  reconnect_interval: null # seconds between attempts to reach a lost member (10)
  seed_interval: null      # seconds between the first attempts to reach the seeds (1.0)
  leave_linger: null       # seconds for which a stopping node announces its shutdown (1.0)

limits:
  max_object_bytes: 5GiB   # maximum body size; larger uploads are rejected (status 413)
                           # Multipart uploads can be up to 1.6 TB.
  request_timeout: 10.0    # seconds until a request fails, unless it sets a timeout of its own
  shutdown_delay: 0.0      # seconds for which a stopping node keeps serving while /readyz returns
                           # 503, so that a load balancer can drain it
  shutdown_grace: 10.0     # seconds that running requests have to finish when the node is stopped
  background_latency: 0.05 # seconds; background work is throttled if p99 request latency exceeds
                           # this, or 1.5 times its usual value without background work. Background
                           # work always gets at least 5 % of the time.
  memory_bytes: 256MiB     # memory for the bodies of all requests and responses
                           # A quarter is reserved for other nodes, and an eighth for repair. If the
                           # rest is full, clients wait, and then get status 503. Each process needs
                           # 32 MiB of it, so with more than 8 processes the default is higher.
  connections: 10000       # concurrent client connections; beyond that, the longest idle are closed
  silence_timeout: 20.0    # seconds until a request is dropped if its client stops sending it
  idle_timeout: 75.0       # seconds until an unused connection is closed, or one whose client does
                           # not read its response
  key_share: 0.8           # the clients of one access key may use this fraction of `memory_bytes`, of
                           # `connections` and of `settings_bytes`. Anonymous clients count as one key.
  buckets: 10000           # maximum number of buckets
  buckets_per_key: 1000    # buckets that one access key may own
  deleted_bucket_grace: 1d # how long `dynamo bucket undelete` can restore a bucket that was deleted
                           # through this node; 0 frees its data immediately
  settings_bytes: 64MiB    # memory for all buckets with their configuration and permissions. One bucket
                           # takes about 1 kB, and so does one permission. Deleted ones do not count.

repair:                    # anti-entropy, scrubbing and rebuilds
  interval: 600.0          # longest time in seconds between two comparisons of the same two nodes;
                           # about half of it while nothing is written
  scrub_interval: null     # seconds in which each disk is read once to detect corruption;
                           # null: 1 to 30 days, depending on the amount of data
  scrub_bytes_per_second: null  # rate limit for each disk, e.g. 8MiB/s; null: what the interval needs
  rebuild_after: null      # time after which the data of a node or disk that is down is rebuilt on the
                           # others, e.g. 1h; null: only when an operator removes it

lifecycle:                 # S3 lifecycle rules
  day_seconds: 86400.0     # length of a day in these rules; only tests need a shorter one

events:                    # change feeds and webhooks; see docs/guides/events.md
  keep_seconds: 7d         # a reader or a target may be down this long without missing changes
  webhooks: {}             # the only URLs that buckets may send events to, the same on all nodes,
                           # e.g. {thumbnails: {url: "http://192.0.2.7:8080/", token_file: ./token}}

log:
  format: text             # text: one line for each event; json: one JSON object for each event
  level: info              # critical, error, warn, info, debug or trace
  audit_bytes: 200MB       # size limit of the audit log, which `dynamo audit` searches; 0 for none
  audit: null              # also write the audit log to this file as JSON lines, e.g. ./audit.log
  audit_scope: changes     # changes: deletes, denied requests, and key, bucket and ring changes
                           # all: also every request for a file
