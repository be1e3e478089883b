{{- if .Values.driver.enabled }}
{{- $class := .Values.storageClass }}
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: {{ .Values.driver.name | quote }}
  labels: {{- include "holdfast.labels" (list . "driver") | nindent 4 }}
spec:
  attachRequired: false
  # kubelet passes a pod's fsGroup to the driver, which changes only the volume's root directory.
  fsGroupPolicy: File
  volumeLifecycleModes: [Persistent]
{{- if $class.create }}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ $class.name | quote }}
  labels: {{- include "holdfast.labels" (list . "driver") | nindent 4 }}
  {{- if $class.default }}
  annotations: {storageclass.kubernetes.io/is-default-class: "true"}
  {{- end }}
provisioner: {{ .Values.driver.name | quote }}
allowVolumeExpansion: true
reclaimPolicy: {{ $class.reclaimPolicy }}
{{- with $class.mountOptions }}
mountOptions: {{ toJson . }}
{{- end }}
{{- with $class.parameters }}
parameters:
  {{- range $key, $value := . }}
  {{ $key }}: {{ include "holdfast.text" $value | quote }}
  {{- end }}
{{- end }}
{{- if include "holdfast.snapshots" . }}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: {{ $class.name | quote }}
  labels: {{- include "holdfast.labels" (list . "driver") | nindent 4 }}
  # Each driver has a default of its own.
  annotations: {snapshot.storage.kubernetes.io/is-default-class: "true"}
driver: {{ .Values.driver.name | quote }}
deletionPolicy: {{ $class.reclaimPolicy }}
{{- end }}
{{- end }}
{{- end }}
