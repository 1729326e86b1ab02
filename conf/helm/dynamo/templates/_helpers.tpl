{{- define "dynamo.labels" -}}
app.kubernetes.io/name: dynamo
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* A node's host name is the name of its pod, a dot, and this. */}}
{{- define "dynamo.domain" -}}
{{ .Release.Name }}-nodes.{{ .Release.Namespace }}.svc
{{- end }}

{{/* The first three nodes. The list stays the same if the cluster grows, so no pod restarts. */}}
{{- define "dynamo.seeds" -}}
{{- range $number := until (int (min 3 .Values.nodes)) -}}
{{ if $number }},{{ end }}{{ $.Release.Name }}-{{ $number }}.{{ include "dynamo.domain" $ }}:7001
{{- end }}
{{- end }}

{{- define "dynamo.hostNames" -}}
{{- $short := printf "%s.%s" .Release.Name .Release.Namespace -}}
{{- $own := list .Release.Name $short (print $short ".svc") (print $short ".svc.cluster.local") -}}
{{ concat $own .Values.hostNames | join "," }}
{{- end }}
