{{- if .Values.driver.enabled }}
{{- $name := include "holdfast.name" . }}
{{- $snapshots := include "holdfast.snapshots" . }}
{{- $role := printf "%s-%s-controller" .Release.Namespace $name }}
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "holdfast.metadata" (list . "controller") | nindent 2 }}
spec:
  # One process orders the calls about a volume. Running pods do not need it.
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {{- include "holdfast.labels" (list . "controller") | nindent 6 }}
  template:
    metadata:
      labels: {{- include "holdfast.labels" (list . "controller") | nindent 8 }}
    spec:
      serviceAccountName: {{ $name }}-controller
      enableServiceLinks: false
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      priorityClassName: {{ .Values.driver.priorityClassName | quote }}
      nodeSelector: {kubernetes.io/os: linux}
      securityContext:
        runAsNonRoot: true
        runAsUser: 7400
        runAsGroup: 7400
        fsGroup: 7400
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: holdfast
          {{- include "holdfast.image" . | nindent 10 }}
          {{- include "holdfast.unprivileged" . | nindent 10 }}
          args:
            - csi
            - controller
            - --endpoint=/csi/csi.sock
            - --driver-name={{ .Values.driver.name }}
            - {{ printf "--cluster=%s" (include "holdfast.addresses" .) | quote }}
            - --token-file=/token/token
            - --prefix={{ .Values.driver.prefix }}
            {{- if and (include "holdfast.hasNewFlags" .) (hasKey .Values.driver "keepDeleted") }}
            - --keep-deleted={{ .Values.driver.keepDeleted }}
            {{- end }}
          resources: {{ toJson .Values.driver.resources }}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: token, mountPath: /token, readOnly: true}
        {{- range compact (list "provisioner" "resizer" (and $snapshots "snapshotter")) }}
        - name: {{ . }}
          image: {{ index $.Values.driver.sidecars . | quote }}
          {{- include "holdfast.unprivileged" $ | nindent 10 }}
          args:
            - --csi-address=/csi/csi.sock
            # The driver tries for 30 s before it reports a cluster without a leader.
            - --timeout=60s
            {{- if eq . "resizer" }}
            # A mounted volume can be expanded, so the resizer need not watch pods.
            - --handle-volume-inuse-error=false
            {{- end }}
          resources: {{ toJson $.Values.driver.resources }}
          volumeMounts: [{name: socket, mountPath: /csi}]
        {{- end }}
      volumes:
        - {name: socket, emptyDir: {}}
        {{- include "holdfast.tokenVolume" (include "holdfast.controllerSecret" .) | nindent 8 }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "holdfast.metadata" (list . "controller") | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $role }}
  labels: {{- include "holdfast.labels" (list . "controller") | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [persistentvolumes], verbs: [get, list, watch, create, patch, delete]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, list, watch, update]}
  - {apiGroups: [""], resources: [persistentvolumeclaims/status], verbs: [patch]}
  - {apiGroups: [""], resources: [events], verbs: [create, patch]}
  # The provisioner looks up the node that the scheduler chose, with volumeBindingMode WaitForFirstConsumer.
  - {apiGroups: [""], resources: [nodes], verbs: [get]}
  - {apiGroups: [storage.k8s.io], resources: [storageclasses, volumeattributesclasses], verbs: [get, list, watch]}
  {{- if $snapshots }}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotclasses], verbs: [get, list, watch]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshots], verbs: [get, list, watch, update]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotcontents], verbs: [get, list, watch, update, patch]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotcontents/status], verbs: [update, patch]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $role }}
  labels: {{- include "holdfast.labels" (list . "controller") | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $role }}}
subjects: [{kind: ServiceAccount, name: {{ $name }}-controller, namespace: {{ .Release.Namespace | quote }}}]
{{- end }}
