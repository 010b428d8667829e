{{- /*
Each value is made once, and read back from then on. The Secrets are hooks that run only if something differs, so that
neither helm uninstall nor helm rollback touches them, as with the volumes.
(list . NAME "What to do if the name is taken" DICT)
*/ -}}
{{- define "pgraft.keptSecret" -}}
{{- include "pgraft.refuseForeign" (list (first .) "v1" "Secret" (index . 1) "secret" (index . 2)) }}
{{- $data := dict }}
{{- range $key, $value := last . }}{{ $_ := set $data $key (b64enc $value) }}{{ end }}
{{- if not (deepEqual $data (lookup "v1" "Secret" (first .).Release.Namespace (index . 1)).data) }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ index . 1 }}
  labels: {{ include "pgraft.selector" (list (first .) "secret") }}
  annotations: { helm.sh/hook: "pre-install,pre-upgrade", helm.sh/hook-weight: "-1" }
data: {{ toJson $data }}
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
{{- $kept := lookup "v1" "Secret" .Release.Namespace (include "pgraft.secret" .) }}
{{- $days := 36500 }}
{{- $new := genCAWithKey (printf "pgraft %s/%s" .Release.Namespace .Release.Name) $days (genPrivateKey "ecdsa") }}
{{- $cluster := dict "ca.crt" $new.Cert "ca.key" $new.Key }}
{{- range list "secret" "superuser-password" "admin-token" "route-token" "backup-key" }}
{{- $_ := set $cluster . (randAlphaNum 64 | sha256sum) }}
{{- end }}
{{- /* This one is never written again, so one that was made by hand needs no labels. */}}
{{- range $key, $_ := $cluster }}{{ if and $kept (not (dig "data" $key "" $kept)) }}
{{- fail (printf "The Secret %s exists and has no key %s, so nothing was changed. If the Secret belongs to this cluster, add the key from your saved copy. Otherwise set existingSecret, or choose another name for the release." $kept.metadata.name $key) }}
{{- end }}{{ end }}
{{- include "pgraft.readBack" (list . (include "pgraft.secret" .) $cluster) }}
{{- $authority := get $cluster "ca.crt" }}
{{- if not $kept }}{{ include "pgraft.keptSecret" (list . (include "pgraft.secret" .) "Set existingSecret" $cluster) }}{{ end }}

{{- if not .Values.tls.secretName }}
{{- $name := include "pgraft.tlsSecret" . }}
{{- $hosts := include "pgraft.serviceNames" (list . .Release.Namespace) | splitList "," | concat list }}
{{- $signer := buildCustomCert (b64enc $authority) (get $cluster "ca.key" | b64enc) }}
{{- $issued := genSignedCertWithKey (first $hosts) nil $hosts $days $signer (genPrivateKey "ecdsa") }}
{{- $tls := dict "tls.crt" $issued.Cert "tls.key" $issued.Key "ca.crt" $authority }}
{{- $found := lookup "v1" "Secret" .Release.Namespace $name }}
{{- /* cert-manager writes into a Secret that exists, and leaves our labels on it. */}}
{{- with dig "metadata" "annotations" "cert-manager.io/certificate-name" "" $found }}
{{- fail (printf "The Secret %s belongs to the Certificate %s, so nothing was changed. Specify your own certificate in tls.secretName, or choose another name for the release." $name .) }}
{{- end }}
{{- if eq (dig "data" "ca.crt" "" $found) (b64enc $authority) }}
{{- include "pgraft.readBack" (list . $name $tls) }}
{{- end }}
{{ include "pgraft.keptSecret" (list . $name "Specify your own certificate in tls.secretName" $tls) }}
{{- end }}

{{- range $user, $wanted := .Values.users }}{{ if and $wanted (not $wanted.passwordSecret) }}
{{- $name := include "pgraft.userSecret" (list $ $user) }}
{{- $login := dict "password" (randAlphaNum 32) }}
{{- include "pgraft.readBack" (list $ $name $login) }}
{{- $password := urlquery $login.password | replace "+" "%20" }}
{{- $database := $wanted.database | default "postgres" }}
{{- /* Clients wait one second longer than failover_timeout, as in pgraft ctl dsn. */}}
{{- $timeout := $.Values.parameters.failover_timeout | default "10s" | toString }}
{{- $unit := get (dict "ms" 0.001 "m" 60 "min" 60 "h" 3600) (regexFind "[a-z]+" $timeout) | default 1 }}
{{- $silence := max 4 (add1 (int (ceil (mulf (regexFind "[0-9.]+" $timeout) $unit)))) }}
{{- $services := dict "" "rw" "ro-" "ro" }}
{{- if $.Values.pgbouncer.enabled }}{{ $_ := set $services "pool-" "pool" }}{{ end }}
{{- range $prefix, $service := $services }}
{{- $host := printf "%s-%s.%s.svc" $.Release.Name $service $.Release.Namespace }}
{{- $_ := set $login (print $prefix "host") $host }}
{{- $uri := printf "postgresql://%s:%s@%s:5432/%s?sslmode=require" $user $password $host $database }}
{{- $_ := set $login (print $prefix "uri") $uri }}
{{- /* Other drivers reject these options. Channel binding authenticates the server without the CA's certificate. */}}
{{- $_ := set $login (print $prefix "libpq-uri") (printf "%s%s&connect_timeout=%d&keepalives_idle=1&keepalives_interval=1&keepalives_count=%d&tcp_user_timeout=%d" $uri (eq $service "pool" | ternary "" "&channel_binding=require") (add 14 $silence) (min 127 (sub $silence 1)) (mul 1000 $silence)) }}
{{- $_ := set $login (print $prefix "jdbc-uri") (printf "jdbc:postgresql://%s:5432/%s?user=%s&password=%s&sslmode=require&connectTimeout=%d&tcpKeepAlive=true" $host $database $user $password (add 14 $silence)) }}
{{- end }}
{{- $_ := merge $login (dict "username" $user "dbname" $database "port" "5432") }}
{{- if not $.Values.tls.secretName }}{{ $_ := set $login "ca.crt" $authority }}{{ end }}
{{ include "pgraft.keptSecret" (list $ $name (printf "Specify your own Secret in users.%s.passwordSecret" $user) $login) }}
{{- end }}{{ end }}
{{- end }}
