# docs/guides/kubernetes.md has the steps.

# If this name has no registry, set it to a release's image, or build the Dockerfile and push that.
# Give each build a tag of its own, or an upgrade sees no change.
image: dynamo-node:latest
imagePullPolicy: IfNotPresent
imagePullSecrets: []

# The StatefulSet and the service have the name of the release. nameOverride makes it RELEASE-NAME,
# and fullnameOverride replaces it. The volumes are named after it, so it cannot change later.
nameOverride: ""
fullnameOverride: ""

# To get more nodes, raise this. Before you lower it, run `dynamo ring leave` for the last node.
nodes: 3

# The number of nodes that may create the cluster. Further pods only join it. When a store of one or
# two nodes grows, `helm upgrade` finds this by itself.
initialNodes: 0

# The name of the cluster, which can never be changed. By default that of the StatefulSet.
clusterName: ""

# A Secret that you create, with the keys cluster-secret, admin-token and, optionally, metrics-token.
# The chart creates none, because regenerating it would lose access keys and encrypted files.
secretName: dynamo

# A volume must be a disk or a block device: LMDB does not work over NFS.
storage:
  size: 100Gi
  className: ""
  # Volumes of each node, each with this size and its own process. Choose this at installation.
  volumes: 1
  # A further volume for the databases, such as an SSD beside hard disks (docs/guides/kubernetes.md).
  # An empty size means none.
  metadata:
    size: ""
    className: ""

# When a node or a volume has been down for this long, such as 1h, the others rebuild its data
# (docs/guides/automatic-rebuild.md). Empty leaves that to an operator.
rebuildAfter: ""

# Buckets and access keys, which a job creates after each installation and upgrade.
apply:
  # The text of a file for `dynamo apply` (docs/reference/apply.md), as with --set-file.
  file: ""
  # The variables that the file names in secret_env. Only the job gets them.
  envFrom: []  # such as [{secretRef: {name: app-keys}}]
  extraEnv: []
  # True allows the changes that need --force.
  force: false
  # True confirms a default retention in compliance mode, which cannot be undone.
  compliance: false

# Further host names by which clients reach the nodes, such as that of a load balancer.
hostNames: []
serviceType: ClusterIP
serviceAnnotations: {}

# Each API that has hosts gets an Ingress, and the nodes accept these names.
ingress:
  className: ""
  # For both. They replace the chart's annotations of the same name.
  annotations: {}
  # The console and the REST API.
  api:
    hosts: []
    # A Secret with the certificate for these hosts.
    tlsSecretName: ""
    annotations: {}
  # For virtual-hosted-style requests, also list a wildcard, such as "*.s3.example.com".
  s3:
    hosts: []
    tlsSecretName: ""
    annotations: {}

# A Secret with your own certificate for the nodes, in the keys tls.crt, tls.key and ca.crt. It must
# also cover *.NAME-nodes.NAMESPACE.svc. By default the nodes generate their certificates.
tlsSecretName: ""

# For the Prometheus Operator. It needs the key metrics-token in the Secret.
serviceMonitor:
  enabled: false
  labels: {}
  # Empty uses the interval of Prometheus.
  interval: ""
  # A Secret with the nodes' CA in the key ca.crt; by default tlsSecretName. Without either,
  # Prometheus does not verify their certificates.
  caSecretName: ""

# The alerts of conf/prometheus. They cover all clusters, so enable them once for each Prometheus.
prometheusRule:
  enabled: false
  labels: {}

# Labels for all objects and pods, and labels and annotations for the nodes' pods.
commonLabels: {}
podLabels: {}
podAnnotations: {}
# Labels and annotations for the pods of the jobs.
jobPodLabels: {}
jobPodAnnotations: {}

# True spreads the pods evenly over the zones. From Kubernetes 1.35 on, it also sets each node.zone.
spreadAcrossZones: false

# True needs a machine for each node. False lets several nodes share one, whose failure can then
# affect all replicas of a file.
oneNodePerMachine: true
nodeSelector: {}
tolerations: []
# It applies in addition to oneNodePerMachine. The jobs get only its nodeAffinity.
affinity: {}
priorityClassName: ""

# The disruption budget: a drain waits while this many pods are unready.
maxUnavailable: 1

# A job replaces a pod only while all other nodes are healthy. False leaves that to Kubernetes, which may
# stop a second node, but needs neither upgrade hooks nor permission to create a Role.
guardUpgrades: true

# True sets runAsUser, runAsGroup and fsGroup to 1000. False leaves them to the platform, as
# OpenShift requires.
fixedIds: true
# Fields that replace or add to those ids, runAsNonRoot: true, fsGroupChangePolicy: OnRootMismatch
# and seccompProfile: {type: RuntimeDefault}.
podSecurityContext: {}
# Fields that replace or add to allowPrivilegeEscalation: false and capabilities: {drop: [ALL]}.
# With readOnlyRootFilesystem: true, the pods get an empty volume at /tmp.
securityContext: {}

# Processes of each node. Each needs about 120 MiB more memory (docs/guides/operations.md). With auto, set
# resources.limits: it takes as many as their cpu and memory allow, or else all cores of the machine.
processes: 1

resources:
  requests: {cpu: 500m, memory: 512Mi}

# Further settings as variables (conf/node.yaml), such as DYNAMO_LOG_FORMAT: json. Each replaces the
# variable of the same name that the chart sets.
settings: {}
# Variables in the form of a container's `env`, for values from Secrets. They replace others too.
extraEnv: []
# Secrets and ConfigMaps whose keys become variables. They replace none of the chart's.
envFrom: []

# Further volumes for the nodes. The jobs get them too, except for claims.
extraVolumes: []
extraVolumeMounts: []
