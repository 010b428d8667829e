{{- /* Values that do not fit the volumes that exist. Kubernetes would refuse some too, but only after the hooks have run. */ -}}
{{- $v := .Values }}
{{- $volumes := dict "data" $v.storage "wal" $v.storage.wal }}
{{- include "pgraft.refuseForeign" (list . "apps/v1" "StatefulSet" .Release.Name "node" "Use another namespace") }}
{{- range $name, $volume := $volumes }}{{ if $volume.size }}{{ range until (int $v.replicas) }}
{{- include "pgraft.refuseForeign" (list $ "v1" "PersistentVolumeClaim" (printf "%s-%s-%d" $name $.Release.Name .) "node" "Use another namespace") }}
{{- end }}{{ end }}{{ end }}

{{- $hasData := lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-0" .Release.Name) | empty | not }}
{{- if and $hasData (not $v.existingSecret) (not (lookup "v1" "Secret" .Release.Namespace (include "pgraft.secret" .))) }}
{{- fail (printf "The volumes of %s exist, but the Secret %s is missing. A new Secret would not match the pods or the backups. Recreate the Secret from your saved copy. If you have no copy, create one as described for existingSecret in docs/start/kubernetes.md." .Release.Name (include "pgraft.secret" .)) }}
{{- end }}

{{- $templates := dig "spec" "volumeClaimTemplates" list (lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name) }}
{{- $hasWal := lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "wal-%s-0" .Release.Name) | empty | not }}
{{- if $templates }}{{ $hasWal = gt (len $templates) 1 }}{{ end }}
{{- /* Without a StatefulSet, a WAL volume may be added: the pods move their WAL there. */}}
{{- if and (or $templates (and $hasData $hasWal)) (eq $hasWal (empty $v.storage.wal.size)) }}
{{- fail (printf "This cluster has %s WAL volumes, and Kubernetes cannot change that: set storage.wal.size back to its previous value." (ternary "separate" "no" $hasWal)) }}
{{- end }}

{{- range $templates }}
{{- $volume := get $volumes .metadata.name }}{{ $class := .spec.storageClassName | default "" }}
{{- if or (include "pgraft.sizeDiffers" (list .spec $volume.size)) (ne $class ($volume.storageClass | default "")) }}
{{- fail (printf "The StatefulSet %s creates %s volumes with the size %s and the storageClass %q, and Kubernetes cannot change that. Revert the storage values, or follow \"Grow the volumes\" in docs/start/kubernetes.md." $.Release.Name .metadata.name .spec.resources.requests.storage $class) }}
{{- end }}
{{- end }}
