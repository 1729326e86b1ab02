{{- include "dynamo.refuseRenaming" . }}
{{- $name := include "dynamo.name" . }}
{{- $storage := include "dynamo.volumes" . | fromJson }}
{{- $dataVolumes := include "dynamo.dataVolumes" . | fromJsonArray }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{ include "dynamo.labels" (list .) }}
  # Tells this store from others in the same release, whatever its name.
  annotations: {dynamo/templates: {{ quote .Template.BasePath }}}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ .Values.nodes }}
  # Readiness needs a quorum, so the pods must start in parallel.
  podManagementPolicy: Parallel
  {{- if include "dynamo.isGuarded" . }}
  # Kubernetes would stop a pod while another one is down. A job replaces them (upgrade.yaml).
  updateStrategy: {type: OnDelete}
  {{- else }}
  # Leave time for hinted handoff before the next node stops.
  minReadySeconds: 30
  {{- end }}
  selector:
    matchLabels: {{- include "dynamo.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{ include "dynamo.labels" (list . .Values.podLabels) }}
      {{- with .Values.podAnnotations }}
      annotations: {{ include "dynamo.strings" . }}
      {{- end }}
    spec:
      # A node exits by itself, after limits.shutdown_delay and at most limits.shutdown_grace. During
      # the delay it keeps serving, so it needs no preStop.
      terminationGracePeriodSeconds: 300
      automountServiceAccountToken: false
      {{- include "dynamo.pod" . | nindent 6 }}
      {{- $affinity := deepCopy (.Values.affinity | default dict) }}
      {{- if .Values.oneNodePerMachine }}
      {{- $required := "requiredDuringSchedulingIgnoredDuringExecution" }}
      {{- $rules := $affinity.podAntiAffinity | default dict }}
      {{- $selector := dict "matchLabels" (include "dynamo.selector" . | fromYaml) }}
      {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector }}
      {{- $_ := set $rules $required (append (get $rules $required | default list) $term) }}
      {{- $_ := set $affinity "podAntiAffinity" $rules }}
      {{- end }}
      {{- with $affinity }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- if .Values.spreadAcrossZones }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: {{- include "dynamo.selector" . | nindent 14 }}
      {{- end }}
      {{- with $storage.volumes }}
      volumes: {{ toJson . }}
      {{- end }}
      containers:
        - name: node
          {{- include "dynamo.container" . | nindent 10 }}
          env: {{- include "dynamo.env" . | fromJsonArray | toYaml | nindent 12 }}
          {{- with .Values.envFrom }}
          envFrom: {{ toJson . }}
          {{- end }}
          ports:
            - {name: api, containerPort: 8001}
            - {name: s3, containerPort: 9001}
            - {name: cluster, containerPort: 7001}
            - {name: gossip, containerPort: 7001, protocol: UDP}
          # There is no liveness probe, because startup may have to rebuild a large damaged store.
          readinessProbe:
            httpGet: {path: /readyz, port: api}
            periodSeconds: 5
            timeoutSeconds: 4
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            {{- range $dataVolumes }}
            - {name: {{ . }}, mountPath: /{{ . }}}
            {{- end }}
            {{- if (.Values.storage.metadata).size }}
            - {name: metadata, mountPath: /metadata}
            {{- end }}
            {{- range $storage.mounts }}
            - {{ toJson . }}
            {{- end }}
  # These cannot change, so they get no labels.
  volumeClaimTemplates:
    {{- range $dataVolumes }}
    - metadata: {name: {{ . }}}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $.Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ quote $.Values.storage.size }}}
    {{- end }}
    {{- if (.Values.storage.metadata).size }}
    - metadata: {name: metadata}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.metadata.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ quote .Values.storage.metadata.size }}}
    {{- end }}
