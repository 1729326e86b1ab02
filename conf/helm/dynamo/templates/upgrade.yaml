{{- /*
Two jobs run with the new image and the new settings. The first checks them before anything changes.
The second replaces one pod at a time. Each has its permissions only while Helm waits for it.
*/}}
{{- if include "dynamo.isGuarded" . }}
{{- $statefulSet := include "dynamo.name" . }}
{{- $labels := include "dynamo.labels" (list .) }}
{{- $pods := list }}
{{- range $number := until (int .Values.nodes) }}
{{- $pods = append $pods (printf "%s-%d" $statefulSet $number) }}
{{- end }}
{{- range $phase := list "pre" "post" }}
{{- $name := printf "%s-%s-upgrade" $statefulSet $phase }}
{{- $hook := dict "helm.sh/hook" (printf "%s-upgrade,%s-rollback" $phase $phase) }}
{{- $rights := merge (dict "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" "helm.sh/hook-weight" "-1") $hook }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{ $labels }}
  annotations: {{ toJson $rights }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{ $labels }}
  annotations: {{ toJson $rights }}
rules:
  {{- if eq $phase "pre" }}
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ quote $statefulSet }}], verbs: [get, patch]}
  - {apiGroups: [""], resources: [pods, persistentvolumeclaims], verbs: [get]}
  {{- else }}
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ quote $statefulSet }}], verbs: [get]}
  - {apiGroups: [""], resources: [pods], resourceNames: {{ toJson $pods }}, verbs: [get, delete]}
  - {apiGroups: [""], resources: [pods/eviction], resourceNames: {{ toJson $pods }}, verbs: [create]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{ $labels }}
  annotations: {{ toJson $rights }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote $.Release.Namespace }}}
---
apiVersion: batch/v1
kind: Job
metadata:
  # The name is the value of a label, and so has at most 63 characters.
  name: {{ $name | trunc 63 | trimSuffix "-" }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{ $labels }}
  annotations: {{ toJson (merge (dict "helm.sh/hook-output-log-policy" "hook-failed") $hook) }}
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 604800
  ttlSecondsAfterFinished: 86400
  template:
    {{- include "dynamo.jobPod" (dict "root" $ "purpose" "upgrade" "arguments" (list $phase) "account" $name) | nindent 4 }}
{{- end }}
{{- end }}
