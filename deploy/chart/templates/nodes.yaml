{{- $revision := dict "pgraft/revision" (include "pgraft.revision" .) }}
{{- $labels := merge (include "pgraft.selector" (list . "node") | fromYaml) $revision }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "pgraft.metadata" (list . "" "node") | nindent 2 }}
  annotations: {{ toJson .Values.serviceAccount.annotations }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "pgraft.metadata" (list . "" "node") | nindent 2 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ .Release.Name }}-nodes
  podManagementPolicy: Parallel # The initial nodes wait for each other.
  minReadySeconds: 5
  selector: { matchLabels: {{ include "pgraft.selector" (list . "node") }} }
  template:
    metadata:
      labels: {{ merge (dict) $labels (.Values.podLabels | default dict) | toJson }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      {{- include "pgraft.nodePod" . | nindent 6 }}
  volumeClaimTemplates:
    {{- range $name, $volume := dict "data" .Values.storage "wal" .Values.storage.wal }}{{ if $volume.size }}
    - metadata: { name: {{ $name }} }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $volume.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources: { requests: { storage: {{ $volume.size }} } }
    {{- end }}{{ end }}
---
{{ include "pgraft.disruptionBudget" (list . "" "node") }}
---
# Provides a DNS name for each pod, even before the pod is ready.
apiVersion: v1
kind: Service
metadata:
  {{- include "pgraft.metadata" (list . "-nodes" "node") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ include "pgraft.selector" (list . "node") }}
  ports: [{ name: api, port: 8008 }]
---
# Lists the ready pods of this revision, so the job can detect a completed rollout without Kubernetes API permissions.
apiVersion: v1
kind: Service
metadata:
  {{- include "pgraft.metadata" (list . (print "-at-" (include "pgraft.revision" .)) "node") | nindent 2 }}
spec:
  clusterIP: None
  selector: {{ toJson $labels }}
  ports: [{ name: api, port: 8008 }]
