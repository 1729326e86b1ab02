# Alerts for a cluster. With `critical`, files are affected. With `warning`, action is needed.
# `dynamo doctor` explains each problem, and says what to do.

groups:
  - name: dynamo-is-it-well
    rules:
      - alert: DynamoFilesAffected
        # One node reports its own disk. Any node may report the other problems.
        expr: >-
          max by (cluster, code, instance) (
            dynamo_problems{severity="bad",code=~"disk_fails|disk_hangs|disk_full"}) > 0
          or max by (cluster, code) (
            dynamo_problems{severity="bad",code!~"disk_fails|disk_hangs|disk_full"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            {{ if $labels.instance }}{{ $labels.instance }} cannot store files{{ else }}Files
            cannot be read or written, or may be lost{{ end }}: {{ $labels.code }}.
          description: Run `dynamo doctor`.
      - alert: DynamoBucketsUnavailable
        expr: max by (cluster, operation) (dynamo_redundancy_unavailable_buckets) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Some {{ $labels.operation }} requests fail in {{ $value }} buckets."
          description: "`dynamo doctor` names the buckets and the quickest relief."
      - alert: DynamoNeedsAttention
        # The excluded problems have alerts of their own.
        expr: >-
          max by (cluster, code) (
            dynamo_problems{severity="warn",code!="disk_fills",code!="metadata_fills",code!="rebuild_done"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A node has reported {{ $labels.code }} for 15 minutes."
          description: Run `dynamo doctor`.
      - alert: DynamoMemberEvicted
        expr: max by (cluster, kind) (dynamo_evicted) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A {{ $labels.kind }} is evicted, and has not rejoined."
          description: Run `dynamo doctor`. Repair, replace or remove it.
      - alert: DynamoNodeSilent
        expr: up{job="dynamo"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus gets no metrics from {{ $labels.instance }}."
          description: Run `dynamo status`. If the node is healthy, check the token and ca.pem.
      - alert: DynamoClusterSilent
        expr: max by (cluster) (up{job="dynamo"}) == 0 or absent(up{job="dynamo"})
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Prometheus gets no metrics from any node.
          description: Run `dynamo status`. If the cluster is healthy, check the token and ca.pem.
      - alert: DynamoCopiesDamaged
        expr: sum by (cluster, instance) (increase(dynamo_corrupt_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found corrupt replicas in the last hour."
          description: They are repaired from other nodes. Replace the disk if this happens again.

  - name: dynamo-is-it-fast
    rules:
      # Only data requests count. Status 501 is not a failure.
      - record: dynamo:requests:rate5m
        expr: >-
          sum by (cluster, instance, status) (rate(dynamo_requests_total{
            route=~"/v1/buckets.*|/<rest:path>|/(file|create|read|update|delete)/.*|none"}[5m]))
      - alert: DynamoRequestsFail
        # Status 507 may mean a quota. Quotas and full disks have their own alerts.
        expr: >-
          sum by (cluster) (dynamo:requests:rate5m{status=~"500|503"})
            / sum by (cluster) (dynamo:requests:rate5m) > 0.01
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests fail."
          description: Run `dynamo doctor`.
      - alert: DynamoCopiesLate
        # Total request latency is a poor signal, because it depends on file size.
        expr: >-
          sum by (cluster, instance) (rate(dynamo_replica_operations_total{outcome="late"}[5m]))
            / sum by (cluster, instance) (rate(dynamo_replica_operations_total[5m])) > 0.05
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Other nodes respond to {{ $labels.instance }} too slowly."
          description: Look for a slow disk or network, or add a node.

  - name: dynamo-is-it-full
    rules:
      - alert: DynamoDiskFills
        expr: dynamo_problems{code="disk_fills"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} is low on space, or will soon be full."
          description: Run `dynamo doctor`, which says what holds the space, and how to free it.
      - alert: DynamoDiskAlmostFull
        expr: dynamo_disk_free_bytes / dynamo_disk_size_bytes < 0.05
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} has {{ $value | humanizePercentage }} left."
          description: A full node stores no new files. `dynamo doctor` says how to free space.
      - alert: DynamoMetadataDiskFills
        expr: dynamo_problems{code="metadata_fills"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The metadata disk of {{ $labels.instance }} is low on space."
          description: Run `dynamo doctor`, which says how to free space there.
      - alert: DynamoMetadataDiskAlmostFull
        expr: dynamo_metadata_free_bytes / dynamo_metadata_size_bytes < 0.05
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The metadata disk of {{ $labels.instance }} has {{ $value | humanizePercentage }} left."
          description: Once it is full, the node stores no new files on any disk. Run `dynamo doctor`.
      - alert: DynamoBucketNearQuota
        # While nodes are down or join, sizes are estimates. The median and the delay smooth them.
        # The clamps make a quota of 0 count as full.
        expr: >-
          quantile by (cluster, bucket) (0.5,
            clamp_min(dynamo_bucket_bytes, 1) / clamp_min(dynamo_bucket_quota_bytes, 1)) >= 0.9
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Bucket {{ $labels.bucket }} uses at least 90 % of its quota."
          description: Delete data, or raise the quota. `dynamo doctor` says how.

  - name: dynamo-backups
    rules:
      - alert: DynamoBackupOld
        # For daily backups. The age is negative if the backup was made with a clock that was ahead.
        expr: min by (cluster) (abs(dynamo_backup_age_seconds)) > 36 * 3600
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The last complete backup began {{ $value | humanizeDuration }} ago."
          description: Check the job that runs `dynamo backup make`.
      - alert: DynamoBackupPruningBlocked
        expr: min by (cluster) (dynamo_backup_pruning_blocked) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The last backup could not prune its expired snapshots.
          description: Run `dynamo backup prune` to see why. The next backup clears this alert.
