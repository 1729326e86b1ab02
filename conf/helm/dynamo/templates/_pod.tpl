{{/* The parts of a pod that the nodes and the jobs share. */}}
{{- define "dynamo.pod" -}}
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- $context := dict "runAsNonRoot" true "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") }}
{{- if ne (toString .Values.fixedIds) "false" }}
{{- $context = merge $context (dict "runAsUser" 1000 "runAsGroup" 1000 "fsGroup" 1000) }}
{{- end }}
securityContext: {{ include "dynamo.override" (list $context .Values.podSecurityContext) }}
{{- end }}

{{/* The parts of a container that the nodes and the jobs share. */}}
{{- define "dynamo.container" -}}
image: {{ .Values.image | quote }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
{{- $context := dict "allowPrivilegeEscalation" false "capabilities" (dict "drop" (list "ALL")) }}
securityContext: {{ include "dynamo.override" (list $context .Values.securityContext) }}
{{- end }}

{{/* Takes a list of two maps, and replaces fields of the first. Null removes a field. */}}
{{- define "dynamo.override" -}}
{{- $fields := first . }}
{{- range $name, $value := last . }}
{{- $_ := set $fields $name $value }}
{{- if kindIs "invalid" $value }}
{{- $_ := unset $fields $name }}
{{- end }}
{{- end }}
{{- toJson $fields }}
{{- end }}

{{/* The `volumes` and `mounts` of a node as JSON, apart from its data. */}}
{{- define "dynamo.volumes" -}}
{{- $volumes := .Values.extraVolumes | default list }}
{{- $mounts := .Values.extraVolumeMounts | default list }}
{{- $paths := list }}
{{- range $mounts }}
{{- $paths = append $paths (clean .mountPath) }}
{{- end }}
{{- if and (.Values.securityContext).readOnlyRootFilesystem (not (has "/tmp" $paths)) }}
{{- $volumes = append $volumes (dict "name" "temporary-files" "emptyDir" dict) }}
{{- $mounts = append $mounts (dict "name" "temporary-files" "mountPath" "/tmp") }}
{{- end }}
{{- with .Values.tlsSecretName }}
{{- $volumes = append $volumes (dict "name" "tls" "secret" (dict "secretName" . "defaultMode" 0440)) }}
{{- $mounts = append $mounts (dict "name" "tls" "mountPath" "/tls" "readOnly" true) }}
{{- end }}
{{- toJson (dict "volumes" $volumes "mounts" $mounts) }}
{{- end }}

{{/*
The pod of a job that runs `python -m dynamo.cli.rollout` with the image and the settings of the
nodes. Takes a map with `root`, `purpose` and `arguments`, and optionally with `account`, `env`,
`envFrom` and `configMap`.
*/}}
{{- define "dynamo.jobPod" -}}
{{- $root := .root }}
{{- $storage := include "dynamo.volumes" $root | fromJson }}
{{- $volumes := list }}
{{- $names := list }}
{{- /* A node may hold a claim on another machine. */}}
{{- range $storage.volumes }}
{{- if not (or .persistentVolumeClaim .ephemeral) }}
{{- $volumes = append $volumes . }}
{{- $names = append $names .name }}
{{- end }}
{{- end }}
{{- $mounts := list }}
{{- range $storage.mounts }}
{{- if has .name $names }}
{{- $mounts = append $mounts . }}
{{- end }}
{{- end }}
{{- /* The settings are valid only if the data directory is writable. */}}
{{- if ($root.Values.securityContext).readOnlyRootFilesystem }}
{{- $volumes = append $volumes (dict "name" "data" "emptyDir" dict) }}
{{- $mounts = append $mounts (dict "name" "data" "mountPath" "/data") }}
{{- end }}
{{- with .configMap }}
{{- $volumes = append $volumes (dict "name" "apply-file" "configMap" (dict "name" .)) }}
{{- $mounts = append $mounts (dict "name" "apply-file" "mountPath" "/apply" "readOnly" true) }}
{{- end }}
{{- /* With the labels of the nodes, this pod would receive client traffic. */}}
{{- $labels := include "dynamo.labels" (list $root $root.Values.jobPodLabels) | fromJson }}
{{- $_ := set $labels "app.kubernetes.io/name" (print "dynamo-" .purpose) -}}
metadata:
  labels: {{ toJson $labels }}
  {{- with $root.Values.jobPodAnnotations }}
  annotations: {{ include "dynamo.strings" . }}
  {{- end }}
spec:
  restartPolicy: Never
  # `command` bypasses the image's init process, so nothing passes signals on.
  terminationGracePeriodSeconds: 1
  {{- with .account }}
  serviceAccountName: {{ . }}
  {{- else }}
  automountServiceAccountToken: false
  {{- end }}
  {{- include "dynamo.pod" $root | nindent 2 }}
  {{- with ($root.Values.affinity).nodeAffinity }}
  affinity: {nodeAffinity: {{ toJson . }}}
  {{- end }}
  {{- with $volumes }}
  volumes: {{ toJson . }}
  {{- end }}
  containers:
    - name: {{ .purpose }}
      command:
        - python
        - -m
        - dynamo.cli.rollout
        {{- range .arguments }}
        - {{ quote . }}
        {{- end }}
        - --conf=/etc/dynamo/node.yaml
        - --name={{ include "dynamo.name" $root }}
        - --domain={{ include "dynamo.domain" $root }}
        - --nodes={{ int $root.Values.nodes }}
      {{- include "dynamo.container" $root | nindent 6 }}
      env: {{- concat (include "dynamo.env" $root | fromJsonArray) (.env | default list) | toYaml | nindent 8 }}
      {{- with concat ($root.Values.envFrom | default list) (.envFrom | default list) }}
      envFrom: {{ toJson . }}
      {{- end }}
      {{- with $mounts }}
      volumeMounts: {{ toJson . }}
      {{- end }}
      resources:
        requests: {cpu: 50m, memory: 128Mi}
        limits: {cpu: "1", memory: 256Mi}
{{- end }}
