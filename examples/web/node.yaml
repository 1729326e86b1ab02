# One node for trying the application. Only this machine can reach it.
node: {name: n1, data_dir: ../../data/web}
listen: {api: 127.0.0.1:8001, cluster: 127.0.0.1:7001}
# Without this, a node on 127.0.0.1 would let every client do everything.
access: keys
