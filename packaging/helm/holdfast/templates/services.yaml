{{- if .Values.storage.enabled }}
apiVersion: v1
kind: Service
metadata: {{- include "holdfast.metadata" (list . "nodes") | nindent 2 }}
spec:
  clusterIP: None
  # A node becomes ready only after it has reached the others.
  publishNotReadyAddresses: true
  selector: {{- include "holdfast.labels" (list . "storage") | nindent 4 }}
  ports: [{name: cluster, port: 7400}]
---
apiVersion: v1
kind: Service
metadata:
  {{- include "holdfast.metadata" (list . "s3") | nindent 2 }}
  annotations: {{ toJson .Values.s3.service.annotations }}
spec:
  type: {{ .Values.s3.service.type }}
  selector: {{- include "holdfast.labels" (list . "storage") | nindent 4 }}
  ports: [{name: s3, port: {{ .Values.s3.service.port }}, targetPort: s3}]
{{- if (.Values.console).enabled }}
---
apiVersion: v1
kind: Service
metadata: {{- include "holdfast.metadata" (list . "console") | nindent 2 }}
spec:
  selector: {{- include "holdfast.labels" (list . "storage") | nindent 4 }}
  ports: [{name: console, port: 9001, targetPort: console}]
{{- end }}
{{- end }}
