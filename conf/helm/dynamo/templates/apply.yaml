{{- /*
A hook runs `dynamo apply` once the pods are replaced, and reports its errors to Helm. A rollback has
no such hook: an earlier file might need --force, and must not keep the earlier image from returning.
*/}}
{{- $apply := .Values.apply | default dict }}
{{- if $apply.file }}
{{- $name := printf "%s-apply" (include "dynamo.name" .) }}
{{- $labels := include "dynamo.labels" (list .) }}
{{- $arguments := list "apply" "--file=/apply/apply.yaml" }}
{{- if $apply.force }}
{{- $arguments = append $arguments "--force" }}
{{- end }}
{{- if $apply.compliance }}
{{- $arguments = append $arguments "--yes" }}
{{- end }}
{{- $pod := include "dynamo.jobPod" (dict "root" . "purpose" "apply" "arguments" $arguments "configMap" $name "env" $apply.extraEnv "envFrom" $apply.envFrom) }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{ $labels }}
data:
  apply.yaml: {{ toJson $apply.file }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{ $labels }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-weight: "1"
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 86400
  ttlSecondsAfterFinished: 86400
  template: {{- $pod | nindent 4 }}
{{- if include "dynamo.isDependency" . }}
---
# With --wait, Helm runs the hook only when the parent's application is ready, which may need its key
# first. A job cannot be changed, so its name changes with its content.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name | trunc 54 | trimSuffix "-" }}-{{ print $pod $apply.file .Release.Revision | sha256sum | trunc 8 }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{ $labels }}
spec:
  backoffLimit: 3
  activeDeadlineSeconds: 86400
  template: {{- $pod | nindent 4 }}
{{- end }}
{{- end }}
