{{- /* A job that runs pgraft ctl config apply: (list . "NAME" "HOOKS" WANTED "A script to run first"). */ -}}
{{- define "pgraft.job" -}}
{{- $ := first . }}{{ $wanted := index . 3 }}
{{- include "pgraft.refuseForeign" (list $ "batch/v1" "Job" (print $.Release.Name (index . 1)) "job" "Rename that job") -}}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "pgraft.metadata" (list $ (index . 1) "job") | nindent 2 }}
  annotations:
    helm.sh/hook: {{ index . 2 }}
    helm.sh/hook-delete-policy: before-hook-creation
    helm.sh/hook-output-log-policy: hook-failed
spec:
  # A rejected change is not retried. An evicted pod is restarted.
  backoffLimit: 0
  podFailurePolicy:
    rules: [{ action: Ignore, onPodConditions: [{ type: DisruptionTarget, status: "True" }] }]
  activeDeadlineSeconds: 86400
  ttlSecondsAfterFinished: 600
  template:
    metadata:
      {{- include "pgraft.podMetadata" (list $ "job") | nindent 6 }}
    spec:
      restartPolicy: Never
      terminationGracePeriodSeconds: 1
      {{- include "pgraft.pod" (list $ "job") | nindent 6 }}
      containers:
        - name: apply
          {{- include "pgraft.container" (list $ $.Values.image) | nindent 10 }}
          resources: { requests: { cpu: 50m, memory: 128Mi } }
          env:
            {{- include "pgraft.namespaceVariable" $ | nindent 12 }}
            - { name: USER, value: chart }
            - { name: PGRAFT_API, value: {{ include "pgraft.initialMembers" (list $ "https://%s:8008") | quote }} }
            - { name: PGRAFT_TOKEN_FILE, value: /run/secrets/pgraft/admin-token }
            - { name: PGRAFT_CA_FILE, value: /run/secrets/pgraft/ca.crt }
            - name: WANTED
              value: |
                {{- toYaml $wanted | replace "$" "$$" | nindent 16 }}
          args:
            - bash
            - -ec
            - |
              {{- with last . }}{{ . | nindent 14 }}{{ end }}
              printenv WANTED | pgraft ctl config apply - --yes --timeout 24h
          volumeMounts: [{ name: secrets, mountPath: /run/secrets/pgraft, readOnly: true }]
      volumes:
        - name: secrets
          projected:
            defaultMode: 288 # 0440
            sources:
              {{- include "pgraft.secretKeys" (list $ "admin-token" "superuser-password" "ca.crt") | nindent 14 }}
              {{- if $wanted.users }}{{ include "pgraft.passwords" $ | trim | nindent 14 }}{{ end }}
{{- end }}

{{- define "pgraft.awaitPods" -}}
{{- $service := printf "%s-at-%s" .Release.Name (include "pgraft.revision" .) -}}
echo "Waiting until all {{ .Values.replicas }} pods are up to date and ready"
until [ "`getent ahostsv4 {{ $service }} | grep -c STREAM`" -ge {{ .Values.replicas }} ]; do sleep 1; done
{{- end }}

{{- /* A pod that still stops may be no member any more. The job would then wait for pods that come only after it. */}}
{{- define "pgraft.unlessSurplus" -}}
getent hosts {{ .Release.Name }}-{{ .Values.replicas }}.{{ .Release.Name }}-nodes || exit 0
if members=`pgraft ctl node list --json`; then
  [[ $members == *\"{{ .Release.Name }}-[{{ .Values.replicas }}-9]\"* ]] || exit 0
fi
{{- end }}

{{- $members := list }}
{{- range until (int .Values.replicas) }}{{ $members = append $members (printf "%s-%d" $.Release.Name .) }}{{ end }}

{{- /* Members leave while their pods still run. No other change waits for the cluster first: it may be the repair. */}}
{{ include "pgraft.job" (list . "-shrink" "pre-upgrade,pre-rollback" (dict "nodes" $members) (include "pgraft.unlessSurplus" .)) }}

{{- $users := dict "postgres" (dict "password_file" "/run/secrets/pgraft/superuser-password" "superuser" true "createdb" true) }}
{{- range $name, $user := .Values.users }}{{ if $user }}
{{- $_ := set $users $name (set (pick $user "superuser" "createdb") "password_file" (print "/run/secrets/pgraft/passwords/" $name)) }}
{{- end }}{{ end }}
{{- $databases := dict }}
{{- range $name, $database := .Values.databases }}{{ if $database }}{{ $_ := set $databases $name $database }}{{ end }}{{ end }}
{{- $wanted := dict "nodes" $members "users" $users "databases" $databases "parameters" .Values.parameters "hba" .Values.hba "tune" true }}
{{- with .Values.upgradeTo }}{{ $_ := set $wanted "upgrade_to" (int .) }}{{ end }}
{{- with .Values.upgradeTrustedOwners }}{{ $_ := set $wanted "upgrade_trusted_owners" . }}{{ end }}
{{- /* A value that was forgotten must not turn backups off. */}}
{{- if .Values.backup.repository }}
{{- $_ := set $wanted "backup" (merge (dict "repository" .Values.backup.repository) .Values.backup.settings) }}
{{- end }}
---
{{ include "pgraft.job" (list . "-apply" "post-install,post-upgrade,post-rollback" $wanted (.Release.IsInstall | ternary "" (include "pgraft.awaitPods" .))) }}
