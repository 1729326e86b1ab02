# Prometheus reads the metrics of three nodes, over TLS and with the token for metrics.
# Put two files beside this one:
#     dynamo-ca.pem    secrets/ca.pem from the data directory of any node
#     dynamo-token     the same text as in cluster.metrics_token_file of the nodes

global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [dynamo-rules.yml]

scrape_configs:
  - job_name: dynamo  # The rules and the dashboard look for this name.
    scheme: https
    tls_config: {ca_file: dynamo-ca.pem}
    authorization: {credentials_file: dynamo-token}
    static_configs:
      # List advertise.api of every node, or listen.admin of those that have it.
      - targets: ["192.0.2.1:8001", "192.0.2.2:8001", "192.0.2.3:8001"]
        labels: {cluster: main}  # It tells several clusters apart.
