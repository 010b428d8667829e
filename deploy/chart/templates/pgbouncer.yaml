{{- if .Values.pgbouncer.enabled }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "pgraft.metadata" (list . "-pool" "pool") | nindent 2 }}
spec:
  replicas: {{ .Values.pgbouncer.replicas }}
  strategy: { rollingUpdate: { maxUnavailable: 0, maxSurge: 100% } }
  selector: { matchLabels: {{ include "pgraft.selector" (list . "pool") }} }
  template:
    metadata:
      {{- include "pgraft.podMetadata" (list . "pool") | nindent 6 }}
    spec:
      terminationGracePeriodSeconds: {{ add .Values.router.drainSeconds 15 }}
      {{- include "pgraft.pod" (list . "pool") | nindent 6 }}
      {{- include "pgraft.spread" (list . (dict) "pool") | nindent 6 }}
      containers:
        - name: pgbouncer
          {{- include "pgraft.container" (list . .Values.router.image) | nindent 10 }}
          resources: {{ toJson .Values.pgbouncer.resources }}
          args: [pgraft-pgbouncer, /run/secrets/pgraft]
          env:
            - name: PGBOUNCER_INI
              value: |
                [databases]
                * = host={{ .Release.Name }}-rw port=5432
                [pgbouncer]
                listen_addr = 0.0.0.0
                listen_port = 6432
                unix_socket_dir =
                auth_type = scram-sha-256
                auth_file = /tmp/userlist.txt
                client_tls_sslmode = require
                client_tls_cert_file = /run/secrets/pgraft/tls.crt
                client_tls_key_file = /run/secrets/pgraft/tls.key
                {{- if .Values.tls.secretName }}
                server_tls_sslmode = require
                {{- else }}
                server_tls_sslmode = verify-full
                server_tls_ca_file = /run/secrets/pgraft/ca.crt
                {{- end }}
                {{- range $key, $value := .Values.pgbouncer.settings }}
                {{ $key }} = {{ kindIs "string" $value | ternary $value (toJson $value) }}
                {{- end }}
          readinessProbe: { tcpSocket: { port: 6432 }, periodSeconds: 2 }
          lifecycle: { preStop: { exec: { command: [sleep, "5"] } } }
          volumeMounts:
            - { name: secrets, mountPath: /run/secrets/pgraft, readOnly: true }
            - { name: tmp, mountPath: /tmp }
      volumes:
        - name: secrets
          projected:
            defaultMode: 288 # 0440
            sources:
              {{- include "pgraft.secretKeys" (list . "ca.crt") | nindent 14 }}
              - secret:
                  name: {{ include "pgraft.tlsSecret" . }}
                  items: [{ key: tls.crt, path: tls.crt }, { key: tls.key, path: tls.key }]
              {{- include "pgraft.passwords" . | trim | nindent 14 }}
        - { name: tmp, emptyDir: { medium: Memory } }
---
{{ include "pgraft.disruptionBudget" (list . "-pool" "pool") }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "pgraft.metadata" (list . "-pool" "pool") | nindent 2 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  selector: {{ include "pgraft.selector" (list . "pool") }}
  ports: [{ name: postgresql, port: 5432, targetPort: 6432 }]
{{- end }}
