apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "dynamo.labels" . | nindent 4 }}
spec:
  serviceName: {{ .Release.Name }}-nodes
  replicas: {{ .Values.nodes }}
  # A node is only ready together with others, so none may wait for the one before it.
  podManagementPolicy: Parallel
  # In an upgrade, a node gets the writes that it has missed before the next one stops.
  minReadySeconds: 30
  selector:
    matchLabels: {{- include "dynamo.labels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "dynamo.labels" . | nindent 8 }}
    spec:
      terminationGracePeriodSeconds: 30
      enableServiceLinks: false
      automountServiceAccountToken: false
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      {{- if .Values.oneNodePerMachine }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "dynamo.labels" . | nindent 18 }}
      {{- end }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: node
          image: {{ .Values.image | quote }}
          imagePullPolicy: {{ .Values.imagePullPolicy }}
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
            - name: DYNAMO_CLUSTER_NAME
              value: {{ .Values.clusterName | default .Release.Name | quote }}
            {{- if ne (toString (.Values.processes | default 1)) "1" }}
            - name: DYNAMO_NODE_PROCESSES
              value: {{ .Values.processes | quote }}
            {{- end }}
            - name: DYNAMO_ACCESS
              value: keys
            {{- $secret := quote .Values.secretName }}
            - name: DYNAMO_CLUSTER_SECRET
              valueFrom: {secretKeyRef: {name: {{ $secret }}, key: cluster-secret}}
            - name: DYNAMO_ADMIN_TOKEN
              valueFrom: {secretKeyRef: {name: {{ $secret }}, key: admin-token}}
            - name: DYNAMO_METRICS_TOKEN
              valueFrom: {secretKeyRef: {name: {{ $secret }}, key: metrics-token, optional: true}}
            {{- range $name, $value := .Values.settings }}
            - name: {{ $name }}
              value: {{ quote $value }}
            {{- end }}
          ports:
            - {name: api, containerPort: 8001}
            - {name: s3, containerPort: 9001}
            - {name: cluster, containerPort: 7001}
            - {name: gossip, containerPort: 7001, protocol: UDP}
          # No probe kills a node, because its start may have to rebuild a large damaged store.
          readinessProbe:
            httpGet: {path: /readyz, port: api}
            periodSeconds: 5
            timeoutSeconds: 4
          resources: {{ toJson .Values.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ quote .Values.storage.size }}}
