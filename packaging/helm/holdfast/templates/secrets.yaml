{{- if .Values.storage.enabled }}
{{- $name := include "holdfast.name" . }}
{{- /* The leader's pod fills these. They stay after an uninstallation, like the claims that they belong to. */}}
{{- range list "join" "driver" "mounts" }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "holdfast.metadata" (list $ .) | nindent 2 }}
  annotations: {helm.sh/resource-policy: keep}
{{- end }}
{{- if not .Values.s3.existingSecret }}
{{- $present := (lookup "v1" "Secret" .Release.Namespace (include "holdfast.s3Secret" .)).data | default dict }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "holdfast.metadata" (list . "s3") | nindent 2 }}
  annotations: {helm.sh/resource-policy: keep}
data:
  AWS_ACCESS_KEY_ID: {{ $present.AWS_ACCESS_KEY_ID | default (randAlphaNum 20 | upper | b64enc) | quote }}
  AWS_SECRET_ACCESS_KEY: {{ $present.AWS_SECRET_ACCESS_KEY | default (randAlphaNum 40 | b64enc) | quote }}
{{- end }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "holdfast.metadata" (list . "storage") | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- include "holdfast.metadata" (list . "storage") | nindent 2 }}
rules:
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ $name }}-join, {{ $name }}-driver, {{ $name }}-mounts]
    verbs: [get, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- include "holdfast.metadata" (list . "storage") | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-storage}
subjects: [{kind: ServiceAccount, name: {{ $name }}-storage, namespace: {{ .Release.Namespace | quote }}}]
{{- end }}
