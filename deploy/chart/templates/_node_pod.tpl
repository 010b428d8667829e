{{/* The spec of a database pod. */}}
{{- define "pgraft.nodePod" -}}
{{- $v := .Values -}}
serviceAccountName: {{ .Release.Name }}
terminationGracePeriodSeconds: 150
{{ include "pgraft.pod" (list . "node") }}
{{ include "pgraft.spread" (list . $v.spread "node") }}
containers:
  - name: pgraft
    {{- include "pgraft.container" (list . $v.image) | nindent 4 }}
    resources: {{ toJson $v.resources }}
    env:
      {{- include "pgraft.namespaceVariable" . | nindent 6 }}
      - { name: PGRAFT_CLUSTER_NAME, value: {{ .Release.Name }} }
      - { name: PGRAFT_NODES, value: {{ include "pgraft.initialMembers" (list . "%s") | quote }} }
      - { name: PGRAFT_REJOIN, value: "true" }
      - { name: PGRAFT_SECRET_FILE, value: /run/secrets/pgraft/secret }
      - { name: POSTGRES_PASSWORD_FILE, value: /run/secrets/pgraft/superuser-password }
      - { name: PGRAFT_API_TOKEN_FILE, value: /run/secrets/pgraft/admin-token }
      - { name: PGRAFT_API_ROUTE_TOKEN_FILE, value: /run/secrets/pgraft/route-token }
      - { name: PGRAFT_BACKUP_KEY_FILE, value: /run/secrets/pgraft/backup-key }
      - { name: PGRAFT_RAFT_TLS_CA, value: /run/secrets/pgraft/ca.crt }
      - { name: PGRAFT_RAFT_TLS_CA_KEY, value: /run/secrets/pgraft/ca.key }
      - { name: PGRAFT_RAFT_TLS_NAMES, value: {{ include "pgraft.serviceNames" (list . "$(NAMESPACE)") | quote }} }
      - { name: PGRAFT_API_UI_URL, value: "https://localhost:8008" } # Through kubectl port-forward.
      - { name: PGRAFT_POSTGRESQL_NODES_PER_MACHINE, value: "1" }
      - name: PGRAFT_NODE_ZONE
        valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
      - name: PGRAFT_POSTGRESQL_MEMORY
        valueFrom: { resourceFieldRef: { resource: limits.memory } }
      {{- if $v.storage.wal.size }}
      - { name: PGRAFT_POSTGRESQL_WAL_DIR, value: /var/lib/postgresql-wal }
      {{- end }}
      {{- if $v.restore.to }}
      - { name: PGRAFT_RESTORE_TO, value: {{ quote $v.restore.to }} }
      - name: PGRAFT_RESTORE_OPTIONS
        value: >-
          --repository {{ $v.backup.repository }}
          {{- range $key, $value := $v.backup.settings }}{{ if hasPrefix "s3_" $key }}
          --backup-{{ replace "_" "-" $key }}={{ $value }}
          {{- end }}{{ end }}
          {{- range $v.restore.options }} {{ . }}{{ end }}
      {{- end }}
      {{- range $v.extraEnv }}
      - {{ toJson . }}
      {{- end }}
    {{- with $v.backup.credentialsSecret }}
    envFrom: [{ secretRef: { name: {{ . }} } }]
    {{- end }}
    ports: [{ name: api, containerPort: 8008 }]
    # A restore can take a long time, and the node does not respond until it completes.
    startupProbe:
      httpGet: { path: /livez, port: api, scheme: HTTPS }
      periodSeconds: 1
      timeoutSeconds: 5
      failureThreshold: {{ empty $v.restore.to | ternary 600 604800 }}
    # Failover handles a hung node within seconds. This probe is lenient, so that a CPU-starved pod is not restarted.
    livenessProbe:
      httpGet: { path: /livez, port: api, scheme: HTTPS }
      timeoutSeconds: 10
      failureThreshold: 12
    readinessProbe:
      httpGet: { path: /readyz, port: api, scheme: HTTPS }
      periodSeconds: 2
      timeoutSeconds: 5
    lifecycle: { preStop: { exec: { command: [pgraft-pre-stop] } } }
    volumeMounts:
      - { name: data, mountPath: /var/lib/postgresql }
      {{- if $v.storage.wal.size }}
      - { name: wal, mountPath: /var/lib/postgresql-wal }
      {{- end }}
      {{- if $v.backup.claimName }}
      - { name: backups, mountPath: /backups }
      {{- end }}
      - { name: secrets, mountPath: /run/secrets/pgraft, readOnly: true }
      - { name: tmp, mountPath: /tmp }
      - { name: run, mountPath: /run/postgresql }
      - { name: shm, mountPath: /dev/shm }
      {{- range $v.extraVolumeMounts }}
      - {{ toJson . }}
      {{- end }}
volumes:
  - name: secrets
    projected:
      defaultMode: 288 # 0440
      sources:
        {{- include "pgraft.secretKeys" (list . "secret" "superuser-password" "admin-token" "route-token" "backup-key" "ca.crt" "ca.key") | nindent 8 }}
  {{- with $v.backup.claimName }}
  - { name: backups, persistentVolumeClaim: { claimName: {{ . }} } }
  {{- end }}
  - { name: tmp, emptyDir: { medium: Memory } }
  - { name: run, emptyDir: { medium: Memory } }
  - { name: shm, emptyDir: { medium: Memory } }
  {{- range $v.extraVolumes }}
  - {{ toJson . }}
  {{- end }}
{{- end }}

{{/* Changes whenever Kubernetes replaces the database's pods. */}}
{{- define "pgraft.revision" -}}
{{ list (include "pgraft.nodePod" .) .Values.podLabels .Values.podAnnotations | toJson | sha256sum | trunc 8 }}
{{- end }}
