{{- /* Refuses fewer replicas than the cluster's members need. The nodes record that number in the join Secret. */}}
{{- if .Values.storage.enabled }}
{{- $name := include "holdfast.name" . }}
{{- $replicas := int .Values.storage.replicas }}
{{- $advice := "Remove each of the last nodes with 'holdfast node remove', and try again a minute later" }}
{{- $join := (lookup "v1" "Secret" .Release.Namespace (printf "%s-join" $name)).data | default dict }}
{{- if $join.replicas }}
{{- if lt $replicas (b64dec $join.replicas | int) }}
{{- fail (printf "storage.replicas is %d, and the cluster's members need %s. %s" $replicas (b64dec $join.replicas) $advice) }}
{{- end }}
{{- else if and $join.token (lt $replicas (lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "replicas" 0 | int)) }}
{{- fail "nodes of release 0.3 do not report the cluster's members. Upgrade the image first, and lower storage.replicas afterwards" }}
{{- end }}
# A rollback renders nothing, and Argo CD renders without the cluster. Both run this hook.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "holdfast.metadata" (list . "members") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-rollback{{ if not $join }},pre-upgrade{{ end }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels: {{- include "holdfast.labels" (list . "members") | nindent 8 }}
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.storage.nodeSelector }}
      tolerations: {{ toJson .Values.storage.tolerations }}
      securityContext: {runAsNonRoot: true, runAsUser: 7400, runAsGroup: 7400, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: check
          {{- include "holdfast.image" . | nindent 10 }}
          {{- include "holdfast.unprivileged" . | nindent 10 }}
          command:
            - sh
            - -c
            - |
              test "${NEEDED:-0}" -le {{ $replicas }} && exit
              echo "storage.replicas is {{ $replicas }}, and the cluster's members need $NEEDED. {{ $advice }}"
              exit 1
          env: [{name: NEEDED, valueFrom: {secretKeyRef: {name: {{ $name }}-join, key: replicas, optional: true}}}]
          resources: {{ toJson .Values.driver.resources }}
{{- end }}
