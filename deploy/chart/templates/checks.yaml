{{- /* Values that contradict each other. The schema checks each value alone. */ -}}
{{- $v := .Values }}
{{- $secrets := dict }}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,39}$" .Release.Name) }}
{{- fail "Invalid release name. The name is used in host names, so it must start with a letter, contain no dots, and have at most 40 characters." }}
{{- end }}
{{- if eq (int $v.replicas) 2 }}
{{- fail "A two-node cluster loses quorum if either node fails: set replicas to 3, or to 1 for a database without failover." }}
{{- end }}
{{- range $name, $user := $v.users }}{{ if $user }}
{{- if or (eq $name "postgres") (hasPrefix "pg_" $name) (hasPrefix "pgraft_" $name) (has (lower $name) (list "cluster" "tls")) }}
{{- fail (printf "The user name %s is reserved: choose another." $name) }}
{{- end }}
{{- $secret := include "pgraft.userSecret" (list $ $name) }}
{{- if hasKey $secrets $secret }}
{{- fail (printf "The users %s and %s would share the Secret %s: rename one." (get $secrets $secret) $name $secret) }}
{{- end }}
{{- $_ := set $secrets $secret $name }}
{{- if and $user.database (ne $user.database "postgres") (not (get ($v.databases | default dict) $user.database)) }}
{{- fail (printf "The user %s connects to the database %s, which is not in databases: add it there." $name $user.database) }}
{{- end }}
{{- if and $v.existingSecret (not $user.passwordSecret) }}
{{- fail (printf "The chart does not generate passwords when existingSecret is set: set users.%s.passwordSecret." $name) }}
{{- end }}
{{- end }}{{ end }}
{{- range $name, $database := $v.databases }}
{{- if and $database $database.owner (ne $database.owner "postgres") (not (get ($v.users | default dict) $database.owner)) }}
{{- fail (printf "The database %s is owned by %s, who is not in users: add that user." $name $database.owner) }}
{{- end }}
{{- end }}
{{- if not $v.backup.repository }}
{{- if $v.restore.to }}{{ fail "restore.to requires a backup repository: set backup.repository." }}{{ end }}
{{- if or $v.backup.settings $v.backup.claimName $v.backup.credentialsSecret }}
{{- fail "The backup values require a backup repository: set backup.repository." }}
{{- end }}
{{- end }}
{{- if ($v.backup.settings).repository }}
{{- fail "The repository must be specified in backup.repository: remove backup.settings.repository." }}
{{- end }}
{{- if and (hasPrefix "/" $v.backup.repository) (not (and $v.backup.claimName (eq $v.backup.repository "/backups"))) }}
{{- fail "A directory for backups must be shared by all pods: set backup.claimName, and backup.repository to /backups." }}
{{- end }}
{{- if and $v.backup.claimName (ne $v.backup.repository "/backups") }}
{{- fail "backup.claimName is mounted at /backups: set backup.repository to /backups, or remove backup.claimName." }}
{{- end }}
{{- if and $v.restore.options (not $v.restore.to) }}{{ fail "restore.options requires a recovery target: set restore.to." }}{{ end }}
{{- if and $v.tls.secretName (not $v.router.replicas) }}
{{- fail "tls.secretName is used only by standalone routers: set router.replicas to 2." }}
{{- end }}
{{- if and $v.pgbouncer.enabled (not (include "pgraft.tlsSecret" .)) }}
{{- fail "PgBouncer requires a certificate, which the chart does not generate when existingSecret is set: set tls.secretName." }}
{{- end }}
{{- if and $v.monitoring.rules (not $v.monitoring.podMonitor) }}
{{- fail "The alert rules would fire immediately without metrics: set monitoring.podMonitor to true." }}
{{- end }}
{{- if and $v.networkPolicy.clients (not $v.networkPolicy.enabled) }}
{{- fail "networkPolicy.clients has no effect while the network policy is disabled: set networkPolicy.enabled to true." }}
{{- end }}
{{- range $path, $resources := dict "resources" $v.resources "router.resources" $v.router.resources "pgbouncer.resources" $v.pgbouncer.resources }}
{{- range $name, $limit := ($resources).limits }}
{{- $request := get ($resources.requests | default dict) $name }}
{{- if and $request $limit (gt (include "pgraft.quantity" $request | float64) (include "pgraft.quantity" $limit | float64)) }}
{{- fail (printf "The resource request %v exceeds the limit %v: lower %s.requests.%s, or raise the limit." $request $limit $path $name) }}
{{- end }}
{{- end }}
{{- end }}
{{- if and $v.storage.wal.storageClass (not $v.storage.wal.size) }}
{{- fail "storage.wal.storageClass requires a WAL volume: set storage.wal.size, or remove the storage class." }}
{{- end }}
