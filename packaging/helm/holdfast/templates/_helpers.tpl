{{/* The start of every object's name. A StatefulSet's name must leave room for its pods' labels. */}}
{{- define "holdfast.name" -}}
{{- ternary .Release.Name (printf "%s-holdfast" .Release.Name) (contains "holdfast" .Release.Name) | trunc 44 | trimSuffix "-" -}}
{{- end -}}

{{/* Takes the root context and a component. The labels never change, so they also serve as selectors. */}}
{{- define "holdfast.labels" -}}
app.kubernetes.io/name: holdfast
app.kubernetes.io/instance: {{ (index . 0).Release.Name | quote }}
app.kubernetes.io/component: {{ index . 1 }}
{{- end -}}

{{/* Takes the root context and a component, which also ends the name. */}}
{{- define "holdfast.metadata" -}}
{{- $root := index . 0 -}}
name: {{ include "holdfast.name" $root }}-{{ index . 1 }}
namespace: {{ $root.Release.Namespace | quote }}
labels: {{- include "holdfast.labels" . | nindent 2 }}
{{- end -}}

{{/* Helm would print a large number as 1e+06. */}}
{{- define "holdfast.text" -}}
{{ if kindIs "string" . }}{{ . }}{{ else }}{{ int64 . }}{{ end }}
{{- end -}}

{{/* The bytes of a Kubernetes quantity. */}}
{{- define "holdfast.bytes" -}}
{{- $unit := regexFind "[a-zA-Z]*$" (toString .) -}}
{{- $units := dict "" 1 "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 "Pi" 0x1p50 -}}
{{- mulf (trimSuffix $unit (toString .)) (get $units $unit | required (printf "%v is not a quantity such as 8Gi" .)) | int64 -}}
{{- end -}}

{{/* The bytes of a size in Holdfast's flags, where every unit is a power of 1024. */}}
{{- define "holdfast.flagBytes" -}}
{{- $unit := regexFind "[KMGT]" (upper .) -}}
{{- include "holdfast.bytes" (print (regexFind "[0-9.]+" .) $unit (and $unit "i")) -}}
{{- end -}}

{{/* Empty for an image of release 0.3, which lacks the flags of later releases. */}}
{{- define "holdfast.hasNewFlags" -}}
{{ if not (regexMatch "^v?0\\.3($|[^0-9])" (toString .Values.image.tag)) }}true{{ end }}
{{- end -}}

{{/*
The mounter's image, and whether it sees the machine's processes. Helm 4 waits until every pod of a DaemonSet has the newest template,
so working mounters keep both until driver.mounter.imageTag or the repository changes.
*/}}
{{- define "holdfast.mounter" -}}
{{- $tag := .Values.driver.mounter.imageTag -}}
{{- $mounter := dict "image" (printf "%s:%s" .Values.image.repository (include "holdfast.text" ($tag | default .Values.image.tag))) "hostPID" true -}}
{{- $present := lookup "apps/v1" "DaemonSet" .Release.Namespace (printf "%s-mounter" (include "holdfast.name" .)) -}}
{{- if and (not $tag) (dig "status" "numberReady" 0 $present) -}}
{{- $pod := $present.spec.template.spec -}}
{{- if hasPrefix (printf "%s:" .Values.image.repository) (first $pod.containers).image -}}
{{- $mounter = dict "image" (first $pod.containers).image "hostPID" $pod.hostPID -}}
{{- end -}}
{{- end -}}
{{ toJson $mounter }}
{{- end -}}

{{- define "holdfast.image" -}}
image: {{ printf "%s:%s" .Values.image.repository (include "holdfast.text" .Values.image.tag) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end -}}

{{- define "holdfast.unprivileged" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end -}}

{{/* A node's address is its pod's name in this domain, so it survives a new IP address. */}}
{{- define "holdfast.domain" -}}
{{ include "holdfast.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{- define "holdfast.addresses" -}}
{{- if .Values.storage.enabled -}}
{{- range $i := until (int .Values.storage.replicas) -}}
{{ if $i }},{{ end }}{{ include "holdfast.name" $ }}-{{ $i }}.{{ include "holdfast.domain" $ }}:7400
{{- end -}}
{{- else -}}
{{ required "storage.enabled=false needs external.addresses" (join "," .Values.external.addresses) }}
{{- end -}}
{{- end -}}

{{- define "holdfast.s3Secret" -}}
{{ .Values.s3.existingSecret | default (printf "%s-s3" (include "holdfast.name" .)) }}
{{- end -}}

{{- define "holdfast.controllerSecret" -}}
{{- if .Values.storage.enabled -}}
{{ include "holdfast.name" . }}-driver
{{- else -}}
{{ required "storage.enabled=false needs external.tokenSecret" .Values.external.tokenSecret }}
{{- end -}}
{{- end -}}

{{- define "holdfast.mountsSecret" -}}
{{- if .Values.storage.enabled -}}
{{ include "holdfast.name" . }}-{{ if include "holdfast.hasNewFlags" . }}mounts{{ else }}driver{{ end }}
{{- else -}}
{{ .Values.external.mountsTokenSecret | default (include "holdfast.controllerSecret" .) }}
{{- end -}}
{{- end -}}

{{/* Takes the name of a Secret. Naming the key makes a pod wait until the token exists. */}}
{{- define "holdfast.tokenVolume" -}}
- name: token
  secret:
    secretName: {{ quote . }}
    defaultMode: 0440
    items: [{key: token, path: token}]
{{- end -}}

{{/* Not empty if the driver takes snapshots. */}}
{{- define "holdfast.snapshots" -}}
{{- $wanted := toString .Values.driver.snapshots -}}
{{- if or (eq $wanted "true") (and (eq $wanted "auto") (.Capabilities.APIVersions.Has "snapshot.storage.k8s.io/v1")) }}true{{ end -}}
{{- end -}}

{{/* What the pods of the node plugin and of the mounter have in common. */}}
{{- define "holdfast.onEveryMachine" -}}
automountServiceAccountToken: false
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
priorityClassName: {{ .Values.driver.priorityClassName | quote }}
nodeSelector: {{ toJson .Values.driver.nodeSelector }}
tolerations: {{ toJson .Values.driver.tolerations }}
securityContext: {runAsUser: 0, runAsGroup: 0}
{{- end -}}
