{{- /*
Each value is made once, and read back from then on. The Secrets outlive helm uninstall, as the volumes do.
*/ -}}
{{- define "pgraft.keptSecret" -}}
apiVersion: v1
kind: Secret
metadata:
  name: {{ index . 1 }}
  labels: {{ include "pgraft.selector" (list (first .) "secret") }}
  annotations: { helm.sh/resource-policy: keep }
data:
{{- range $key, $value := last . }}
  {{ $key }}: {{ toString $value | b64enc | quote }}
{{- end }}
{{- end }}

{{- /* Overwrites the values of a dict with those that a Secret has: (list . NAME DICT). */ -}}
{{- define "pgraft.readBack" -}}
{{- $values := last . }}
{{- range $key, $value := (lookup "v1" "Secret" (first .).Release.Namespace (index . 1)).data }}
{{- if hasKey $values $key }}{{ $_ := set $values $key (b64dec $value) }}{{ end }}
{{- end }}
{{- end }}

{{- if not .Values.existingSecret }}
{{- $days := 36500 }}
{{- $new := genCAWithKey (printf "pgraft %s/%s" .Release.Namespace .Release.Name) $days (genPrivateKey "ecdsa") }}
{{- $cluster := dict "ca.crt" $new.Cert "ca.key" $new.Key }}
{{- range list "secret" "superuser-password" "admin-token" "route-token" "backup-key" }}
{{- $_ := set $cluster . (randAlphaNum 64 | sha256sum) }}
{{- end }}
{{- include "pgraft.readBack" (list . (include "pgraft.secret" .) $cluster) }}
{{- $authority := get $cluster "ca.crt" }}
{{ include "pgraft.keptSecret" (list . (include "pgraft.secret" .) $cluster) }}

{{- if not .Values.tls.secretName }}
{{- $name := include "pgraft.tlsSecret" . }}
{{- $hosts := include "pgraft.serviceNames" (list . .Release.Namespace) | splitList "," | concat list }}
{{- $signer := buildCustomCert (b64enc $authority) (get $cluster "ca.key" | b64enc) }}
{{- $issued := genSignedCertWithKey (first $hosts) nil $hosts $days $signer (genPrivateKey "ecdsa") }}
{{- $tls := dict "tls.crt" $issued.Cert "tls.key" $issued.Key "ca.crt" $authority }}
{{- if eq (dig "data" "ca.crt" "" (lookup "v1" "Secret" .Release.Namespace $name)) (b64enc $authority) }}
{{- include "pgraft.readBack" (list . $name $tls) }}
{{- end }}
---
{{ include "pgraft.keptSecret" (list . $name $tls) | replace "  annotations: { helm.sh/resource-policy: keep }\n" "" }}
{{- end }}

{{- range $user, $wanted := .Values.users }}{{ if and $wanted (not $wanted.passwordSecret) }}
{{- $name := include "pgraft.userSecret" (list $ $user) }}
{{- $login := dict "password" (randAlphaNum 32) }}
{{- include "pgraft.readBack" (list $ $name $login) }}
{{- $password := urlquery $login.password | replace "+" "%20" }}
{{- $database := $wanted.database | default "postgres" }}
{{- $services := dict "" "rw" "ro-" "ro" }}
{{- if $.Values.pgbouncer.enabled }}{{ $_ := set $services "pool-" "pool" }}{{ end }}
{{- range $prefix, $service := $services }}
{{- $host := printf "%s-%s.%s.svc" $.Release.Name $service $.Release.Namespace }}
{{- /* Channel binding proves the server by the password, so the strings need no file with the authority. */}}
{{- $_ := set $login (print $prefix "host") $host }}
{{- $_ := set $login (print $prefix "uri") (printf "postgresql://%s:%s@%s:5432/%s?sslmode=require%s&connect_timeout=15" $user $password $host $database (eq $service "pool" | ternary "" "&channel_binding=require")) }}
{{- $_ := set $login (print $prefix "jdbc-uri") (printf "jdbc:postgresql://%s:5432/%s?user=%s&password=%s&sslmode=require&connectTimeout=15" $host $database $user $password) }}
{{- end }}
{{- $_ := merge $login (dict "username" $user "dbname" $database "port" "5432") }}
{{- if not $.Values.tls.secretName }}{{ $_ := set $login "ca.crt" $authority }}{{ end }}
---
{{ include "pgraft.keptSecret" (list $ $name $login) }}
{{- end }}{{ end }}
{{- end }}
