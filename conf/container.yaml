# The configuration in the container image. Environment variables take the place of these settings
# and add others: DYNAMO_NAME, DYNAMO_JOIN, ... (see conf/node.yaml). You can also mount a file of
# your own at /etc/dynamo/node.yaml. With DYNAMO_NODE_PROCESSES=auto the node uses all cores of its
# container. Other nodes must then also reach the ports 7011, 7021 and so on (docs/guides/operations.md).

node: {data_dir: /data}
listen: {api: "0.0.0.0:8001", cluster: "0.0.0.0:7001", s3: "0.0.0.0:9001"}
# A container that is told to stop still serves for a while, so that its clients can move to others.
# Then uploads and downloads get time to end. Allow for both in the time after which it is killed.
limits: {shutdown_delay: 5, shutdown_grace: 60}
