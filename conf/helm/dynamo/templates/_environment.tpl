{{/* The variables of a node as a JSON list. `settings` replace the defaults, and `extraEnv` both. */}}
{{- define "dynamo.env" -}}
{{- $settings := .Values.settings | default dict }}
{{- $extraVariables := .Values.extraEnv | default list }}
{{- $extraNames := list }}
{{- range $extraVariables }}
{{- $extraNames = append $extraNames .name }}
{{- end }}
{{- $variables := list }}
{{- range (include "dynamo.defaultEnv" . | fromYaml).env }}
{{- if not (or (hasKey $settings .name) (has .name $extraNames)) }}
{{- $variables = append $variables . }}
{{- end }}
{{- end }}
{{- $variables = concat $variables $extraVariables }}
{{- range $name, $value := $settings }}
{{- if not (has $name $extraNames) }}
{{- $variables = append $variables (dict "name" $name "value" (kindIs "string" $value | ternary $value (toJson $value))) }}
{{- end }}
{{- end }}
{{- toJson $variables }}
{{- end }}

{{/* The first three nodes. The list stays the same if the cluster grows, so no pod restarts. */}}
{{- define "dynamo.seeds" -}}
{{- range $number := until (int (min 3 .Values.nodes)) -}}
{{ if $number }},{{ end }}{{ include "dynamo.name" $ }}-{{ $number }}.{{ include "dynamo.domain" $ }}:7001
{{- end }}
{{- end }}

{{/*
The number of pods that may create the cluster, or "" for all. It is set when new pods become seeds.
That growth restarts the pods anyway, and the number stays afterwards, so that it never causes a
restart. After a scale to 0, only the first pod is known to have a volume.
*/}}
{{- define "dynamo.initialNodes" -}}
{{- $count := "" }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "dynamo.name" .) }}
{{- $replicas := max 1 .spec.replicas }}
{{- if lt (int $replicas) (int (min 3 $.Values.nodes)) }}
{{- $count = $replicas }}
{{- end }}
{{- range .spec.template.spec.containers }}
{{- range .env }}
{{- if eq .name "_DYNAMO_INITIAL_NODES" }}
{{- $count = .value }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- .Values.initialNodes | default $count | default "" }}
{{- end }}

{{/* A node that accepts a name also accepts BUCKET.NAME on its S3 port. */}}
{{- define "dynamo.hostNames" -}}
{{- $name := include "dynamo.name" . }}
{{- $short := printf "%s.%s" $name .Release.Namespace }}
{{- $names := concat (list $name $short (print $short ".svc") (print $short ".svc.cluster.local")) (.Values.hostNames | default list) }}
{{- range $port := list "api" "s3" }}
{{- range include "dynamo.ingressHosts" (list $ $port) | fromJsonArray }}
{{- if not (has (trimPrefix "*." .) $names) }}
{{- $names = append $names (trimPrefix "*." .) }}
{{- end }}
{{- end }}
{{- end }}
{{- join "," $names }}
{{- end }}

{{/* The names of a node's volumes as a JSON list. Each is mounted at /NAME. */}}
{{- define "dynamo.dataVolumes" -}}
{{- $names := list "data" }}
{{- range untilStep 2 (add1 (.Values.storage.volumes | default 1) | int) 1 }}
{{- $names = append $names (printf "data%d" .) }}
{{- end }}
{{- toJson $names }}
{{- end }}

{{- define "dynamo.defaultEnv" -}}
env:
  - name: DYNAMO_NAME
    valueFrom: {fieldRef: {fieldPath: metadata.name}}
  {{- range $key, $port := dict "API" 8001 "S3" 9001 "CLUSTER" 7001 }}
  - name: DYNAMO_ADVERTISE_{{ $key }}
    value: $(DYNAMO_NAME).{{ include "dynamo.domain" $ }}:{{ $port }}
  {{- end }}
  - name: DYNAMO_ADVERTISE_NAMES
    value: {{ include "dynamo.hostNames" . | quote }}
  - name: DYNAMO_JOIN
    value: {{ include "dynamo.seeds" . | quote }}
  {{- with include "dynamo.initialNodes" . }}
  - name: _DYNAMO_INITIAL_NODES
    value: {{ quote . }}
  {{- end }}
  - name: DYNAMO_CLUSTER_NAME
    value: {{ .Values.clusterName | default (include "dynamo.name" .) | quote }}
  {{- if ne (toString (.Values.processes | default 1)) "1" }}
  - name: DYNAMO_NODE_PROCESSES
    value: {{ .Values.processes | quote }}
  {{- end }}
  {{- $volumes := include "dynamo.dataVolumes" . | fromJsonArray }}
  {{- if rest $volumes }}
  - name: DYNAMO_NODE_DISKS
    value: /{{ join ",/" $volumes }}
  {{- end }}
  {{- if (.Values.storage.metadata).size }}
  - name: DYNAMO_NODE_METADATA_DIR
    value: /metadata
  {{- end }}
  {{- with .Values.rebuildAfter }}
  - name: DYNAMO_REPAIR_REBUILD_AFTER
    value: {{ include "dynamo.string" . }}
  {{- end }}
  - name: DYNAMO_ACCESS
    value: keys
  {{- if .Values.spreadAcrossZones }}
  - name: DYNAMO_NODE_ZONE
    valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
  {{- end }}
  # DYNAMO_NODE and DYNAMO_CA let the `dynamo` CLI in a pod query the other nodes.
  {{- if .Values.tlsSecretName }}
  - name: DYNAMO_NODE
    value: https://$(DYNAMO_NAME).{{ include "dynamo.domain" . }}:8001
  - name: DYNAMO_CA
    value: /tls/ca.crt
  - name: DYNAMO_TLS_CERT
    value: /tls/tls.crt
  - name: DYNAMO_TLS_KEY
    value: /tls/tls.key
  {{- else }}
  - name: DYNAMO_NODE
    value: https://127.0.0.1:8001
  - name: DYNAMO_CA
    value: /data/secrets/ca.pem
  {{- end }}
  {{- $secret := quote .Values.secretName }}
  - name: DYNAMO_CLUSTER_SECRET
    valueFrom: {secretKeyRef: {name: {{ $secret }}, key: cluster-secret}}
  - name: DYNAMO_ADMIN_TOKEN
    valueFrom: {secretKeyRef: {name: {{ $secret }}, key: admin-token}}
  # Enabling the ServiceMonitor changes this, so that the nodes restart and read a new token.
  - name: DYNAMO_METRICS_TOKEN
    valueFrom: {secretKeyRef: {name: {{ $secret }}, key: metrics-token, optional: {{ not (.Values.serviceMonitor).enabled }}}}
{{- end }}
