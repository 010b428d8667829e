{{/* The labels that select the pods of one part: (list . "node"). */}}
{{- define "pgraft.selector" -}}
{ app.kubernetes.io/name: pgraft, app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}, app.kubernetes.io/component: {{ last . }} }
{{- end }}

{{/* The metadata of an object that belongs to one part: (list . "NAME-SUFFIX" "node"). */}}
{{- define "pgraft.metadata" -}}
name: {{ (first .).Release.Name }}{{ index . 1 }}
labels: {{ include "pgraft.selector" . }}
{{- end }}

{{- define "pgraft.secret" -}}
{{ .Values.existingSecret | default (print .Release.Name "-cluster") }}
{{- end }}

{{/* A user's own Secret: (list . "app"). */}}
{{- define "pgraft.userSecret" -}}
{{ (first .).Release.Name }}-{{ last . | lower | replace "_" "-" }}
{{- end }}

{{/* The routers' certificate; empty if they make one. */}}
{{- define "pgraft.tlsSecret" -}}
{{ .Values.tls.secretName | default (empty .Values.existingSecret | ternary (print .Release.Name "-tls") "") }}
{{- end }}

{{/* Pods take their namespace from a variable, so that the plain manifest fits any. */}}
{{- define "pgraft.namespaceVariable" -}}
- name: NAMESPACE
  valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
{{- end }}

{{/* The initial members as a list with commas: (list . "https://%s:8008"). It stays the same from three pods on. */}}
{{- define "pgraft.initialMembers" -}}
{{- $ := first . }}{{ $format := last . }}{{ $name := $.Release.Name }}
{{- range until (min 3 $.Values.replicas | int) }}
{{- if . }},{{ end }}{{ printf $format (printf "%s-%d.%s-nodes.$(NAMESPACE).svc.%s" $name . $name $.Values.clusterDomain) }}
{{- end }}
{{- end }}

{{/* All names of the clients' Services, with commas: (list . NAMESPACE). */}}
{{- define "pgraft.serviceNames" -}}
{{- $ := first . }}{{ $namespace := last . }}{{ $names := list }}
{{- range list "rw" "ro" "pool" }}
{{- $name := printf "%s-%s" $.Release.Name . }}{{ $long := printf "%s.%s" $name $namespace }}
{{- $names = concat $names (list $name $long (print $long ".svc") (print $long ".svc." $.Values.clusterDomain)) }}
{{- end }}
{{- join "," $names }}
{{- end }}

{{/*
Fails if an object has this name without this release's labels: (list . "v1" "Secret" NAME "secret" "What to do").
Helm checks that itself, but not for hooks, which it deletes first, nor for the claims that a StatefulSet takes by name.
*/}}
{{- define "pgraft.refuseForeign" -}}
{{- $ := first . }}{{ $kind := index . 2 }}{{ $name := index . 3 }}{{ $advice := last . }}
{{- $own := include "pgraft.selector" (list $ (index . 4)) | fromYaml }}
{{- with lookup (index . 1) $kind $.Release.Namespace $name }}
{{- $labels := .metadata.labels | default dict }}
{{- range $key, $value := $own }}{{ if ne (get $labels $key) $value }}
{{- fail (printf "The %s %s exists and does not belong to the release %s, so nothing was changed. %s, or choose another name for the release. To let the chart manage the object instead, add the labels %s." $kind $name $.Release.Name $advice (toJson $own)) }}
{{- end }}{{ end }}
{{- end }}
{{- end }}

{{/* (list . "router") */}}
{{- define "pgraft.podMetadata" -}}
labels: {{ merge (include "pgraft.selector" . | fromYaml) ((first .).Values.podLabels | default dict) | toJson }}
annotations: {{ toJson (first .).Values.podAnnotations }}
{{- end }}

{{/* What the specs of all pods share: (list . "node"). */}}
{{- define "pgraft.pod" -}}
{{- $v := (first .).Values -}}
automountServiceAccountToken: false
enableServiceLinks: false # Service links would add environment variables named PGRAFT_….
securityContext: {{ toJson $v.podSecurityContext }}
{{- range $key, $value := pick $v "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}{{ if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}{{ end }}
{{- /* A rule that keeps the servers apart would leave no machine for the other pods. */}}
{{- with eq (last .) "node" | ternary $v.affinity (omit ($v.affinity | default dict) "podAntiAffinity") }}
affinity: {{ toJson . }}
{{- end }}
{{- end }}

{{/* (list . IMAGE) */}}
{{- define "pgraft.container" -}}
image: {{ printf "%s:%s" (last .).repository (last .).tag | quote }}
imagePullPolicy: {{ (first .).Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{/*
Spreads the pods of one part: (list . SPREAD "node").

A required spread is a limit: one server on a machine, and less than half of them in a zone. With more minDomains than
there can be servers, maxSkew is that limit, however many machines and zones are up. A required even spread would put
three voters on two machines, and keep a restarted pod out of its own zone while another zone is down.
*/}}
{{- define "pgraft.spread" -}}
{{- $limits := dict "machines" 1 "zones" (div (sub (first .).Values.replicas 1) 2 | max 1) -}}
topologySpreadConstraints:
{{- range $what, $key := dict "machines" "kubernetes.io/hostname" "zones" "topology.kubernetes.io/zone" }}
  {{- if eq (get (index $ 1) $what) "require" }}
  - maxSkew: {{ get $limits $what }}
    minDomains: 10
    topologyKey: {{ $key }}
    whenUnsatisfiable: DoNotSchedule
    nodeAffinityPolicy: Ignore
    labelSelector: { matchLabels: {{ include "pgraft.selector" $ }} }
  {{- end }}
  - maxSkew: 1
    topologyKey: {{ $key }}
    whenUnsatisfiable: ScheduleAnyway
    nodeTaintsPolicy: Honor
    labelSelector: { matchLabels: {{ include "pgraft.selector" $ }} }
{{- end }}
{{- end }}

{{/* Some keys of the cluster's Secret, as a source of a projected volume: (list . "KEY" …). */}}
{{- define "pgraft.secretKeys" -}}
- secret:
    name: {{ include "pgraft.secret" (first .) }}
    items:
    {{- range rest . }}
      - { key: {{ . }}, path: {{ . }} }
    {{- end }}
{{- end }}

{{/* Each user's password as passwords/USER, as sources of a projected volume. */}}
{{- define "pgraft.passwords" -}}
{{- range $name, $user := .Values.users }}{{ if $user }}
- secret:
    name: {{ $user.passwordSecret | default (include "pgraft.userSecret" (list $ $name)) }}
    items: [{ key: password, path: passwords/{{ $name }} }]
{{- end }}{{ end }}
{{- end }}

{{/* (list . "NAME-SUFFIX" "node") */}}
{{- define "pgraft.disruptionBudget" -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "pgraft.metadata" . | nindent 2 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: IfHealthyBudget
  selector: { matchLabels: {{ include "pgraft.selector" . }} }
{{- end }}

{{/* A quantity of Kubernetes, such as 500m or 1Gi, as a plain number. */}}
{{- define "pgraft.quantity" -}}
{{- $factors := dict "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 }}
{{- $unit := toString . | regexFind "[A-Za-z]*$" }}
{{- mulf (toString . | trimSuffix $unit) (get $factors $unit | default 1) }}
{{- end }}

{{/* Not empty if a claim asks for another size than the values: (list SPEC SIZE). */}}
{{- define "pgraft.sizeDiffers" -}}
{{ if ne (include "pgraft.quantity" (first .).resources.requests.storage) (include "pgraft.quantity" (last .)) }}true{{ end }}
{{- end }}
