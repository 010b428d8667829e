{{- /* Values that contradict each other. The schema checks each value alone. */ -}}
{{- $v := .Values }}
{{- $secrets := dict }}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,39}$" .Release.Name) }}
{{- fail "The release's name becomes part of host names: begin it with a letter, use no dot, and keep it to 40 characters." }}
{{- end }}
{{- if eq (int $v.replicas) 2 }}
{{- fail "Two servers stop when either is lost: set replicas to 3, or to 1 for a database without failover." }}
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
{{- fail (printf "With existingSecret the chart makes no passwords: set users.%s.passwordSecret." $name) }}
{{- end }}
{{- end }}{{ end }}
{{- range $name, $database := $v.databases }}
{{- if and $database $database.owner (ne $database.owner "postgres") (not (get ($v.users | default dict) $database.owner)) }}
{{- fail (printf "The database %s is owned by %s, who is not in users: add that user." $name $database.owner) }}
{{- end }}
{{- end }}
{{- if not $v.backup.repository }}
{{- if $v.restore.to }}{{ fail "restore.to needs the place of the backups: set backup.repository." }}{{ end }}
{{- if or $v.backup.settings $v.backup.claimName $v.backup.credentialsSecret }}
{{- fail "The values under backup do nothing without a place for the backups: set backup.repository." }}
{{- end }}
{{- end }}
{{- if ($v.backup.settings).repository }}
{{- fail "Only backup.repository names the place of the backups: remove backup.settings.repository." }}
{{- end }}
{{- if and (hasPrefix "/" $v.backup.repository) (not (and $v.backup.claimName (eq $v.backup.repository "/backups"))) }}
{{- fail "A directory for backups must be shared by all pods: set backup.claimName, and backup.repository to /backups." }}
{{- end }}
{{- if and $v.backup.claimName (ne $v.backup.repository "/backups") }}
{{- fail "backup.claimName is mounted at /backups: set backup.repository to that, or leave the claim out." }}
{{- end }}
{{- if and $v.restore.options (not $v.restore.to) }}{{ fail "restore.options do nothing alone: set restore.to." }}{{ end }}
{{- if and $v.tls.secretName (not $v.router.replicas) }}
{{- fail "Only the routers in front show the certificate of tls.secretName: set router.replicas to 2." }}
{{- end }}
{{- if and $v.pgbouncer.enabled (not (include "pgraft.tlsSecret" .)) }}
{{- fail "PgBouncer needs a certificate, and with existingSecret the chart makes none: set tls.secretName." }}
{{- end }}
{{- if and $v.monitoring.rules (not $v.monitoring.podMonitor) }}
{{- fail "The alert rules would fire at once without metrics: set monitoring.podMonitor to true." }}
{{- end }}
{{- if and $v.networkPolicy.clients (not $v.networkPolicy.enabled) }}
{{- fail "networkPolicy.clients keeps nobody out without the policy: set networkPolicy.enabled to true." }}
{{- end }}
{{- range $path, $resources := dict "resources" $v.resources "router.resources" $v.router.resources "pgbouncer.resources" $v.pgbouncer.resources }}
{{- range $name, $limit := ($resources).limits }}
{{- $request := get ($resources.requests | default dict) $name }}
{{- if and $request $limit (gt (include "pgraft.quantity" $request | float64) (include "pgraft.quantity" $limit | float64)) }}
{{- fail (printf "A pod can't request %v with a limit of %v: lower %s.requests.%s, or raise the limit." $request $limit $path $name) }}
{{- end }}
{{- end }}
{{- end }}
{{- if and $v.storage.wal.storageClass (not $v.storage.wal.size) }}
{{- fail "storage.wal.storageClass alone gives WAL no volume: set storage.wal.size, or leave the class out." }}
{{- end }}
