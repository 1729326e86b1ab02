# Node 1 of three on one machine; conf/node.yaml explains every setting.
node: {name: n1, data_dir: ../data/n1, zone: z1}
listen: {api: 127.0.0.1:8001, cluster: 127.0.0.1:7001, s3: 127.0.0.1:9001}
access: local  # no keys for the clients on this machine
cluster:
  name: demo
  seeds: [127.0.0.1:7001, 127.0.0.1:7002, 127.0.0.1:7003]
gossip: {profile: local}  # one machine: a dead node is noticed in about a second
