{{- if .Values.driver.enabled }}
{{- $driver := .Values.driver }}
{{- $kubelet := trimSuffix "/" $driver.kubeletDir }}
{{- $own := printf "%s/plugins/%s" $kubelet $driver.name }}
{{- /* It holds tokens and the mounts' program, so it lies outside the directory that the registrar can write. */}}
{{- $state := printf "%s_state" $own }}
apiVersion: apps/v1
kind: DaemonSet
metadata: {{- include "holdfast.metadata" (list . "node") | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "holdfast.labels" (list . "node") | nindent 6 }}
  template:
    metadata:
      labels: {{- include "holdfast.labels" (list . "node") | nindent 8 }}
    spec:
      {{- include "holdfast.onEveryMachine" . | nindent 6 }}
      containers:
        - name: holdfast
          {{- include "holdfast.image" . | nindent 10 }}
          securityContext: {privileged: true}
          args:
            - csi
            - node
            - --endpoint={{ $own }}/csi.sock
            - --driver-name={{ $driver.name }}
            - {{ printf "--cluster=%s" (include "holdfast.addresses" .) | quote }}
            - --token-file=/token/token
            - --node-id=$(NODE)
            - --state={{ $state }}
            - --max-volumes={{ $driver.maxVolumes }}
          env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
          resources: {{ toJson $driver.resources }}
          volumeMounts:
            - {name: plugins, mountPath: {{ $kubelet }}/plugins, mountPropagation: Bidirectional}
            - {name: pods, mountPath: {{ $kubelet }}/pods, mountPropagation: Bidirectional}
            - {name: token, mountPath: /token, readOnly: true}
        - name: registrar
          image: {{ $driver.sidecars.registrar | quote }}
          {{- include "holdfast.unprivileged" . | nindent 10 }}
          args: [--csi-address=/csi/csi.sock, --kubelet-registration-path={{ $own }}/csi.sock]
          resources: {{ toJson $driver.resources }}
          volumeMounts:
            - {name: own, mountPath: /csi}
            - {name: registration, mountPath: /registration}
      volumes:
        - {name: own, hostPath: {path: {{ $own }}, type: DirectoryOrCreate}}
        - {name: plugins, hostPath: {path: {{ $kubelet }}/plugins, type: Directory}}
        - {name: pods, hostPath: {path: {{ $kubelet }}/pods, type: Directory}}
        - {name: registration, hostPath: {path: {{ $kubelet }}/plugins_registry, type: Directory}}
        {{- include "holdfast.tokenVolume" (include "holdfast.mountsSecret" .) | nindent 8 }}
---
# The part of the node plugin that runs the mounts.
apiVersion: apps/v1
kind: DaemonSet
metadata: {{- include "holdfast.metadata" (list . "mounter") | nindent 2 }}
spec:
  # Replacing this pod would end the mounts. They get each new release from the node plugin instead.
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels: {{- include "holdfast.labels" (list . "mounter") | nindent 6 }}
  template:
    metadata:
      labels: {{- include "holdfast.labels" (list . "mounter") | nindent 8 }}
    spec:
      {{- include "holdfast.onEveryMachine" . | nindent 6 }}
      # The mounts write their data while they stop.
      terminationGracePeriodSeconds: 120
      {{- $mounter := include "holdfast.mounter" . | fromJson }}
      {{- if $mounter.hostPID }}
      # In an outage, a mount has to recognise the requests of kubelet and of killed programs.
      hostPID: true
      {{- end }}
      containers:
        - name: holdfast
          image: {{ quote $mounter.image }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          securityContext: {privileged: true}
          args:
            - csi
            - mounter
            - --state={{ $state }}
            - --max-volumes={{ $driver.maxVolumes }}
            {{- if $driver.cache.hostPath }}
            - --cache-dir=/cache
            - --cache-size={{ $driver.cache.size }}
            {{- end }}
          resources: {{ toJson $driver.mounter.resources }}
          volumeMounts:
            - {name: plugins, mountPath: {{ $kubelet }}/plugins, mountPropagation: Bidirectional}
            {{- /* Only a mounter of release 0.3.0 lacks hostPID, and its template must not change. */}}
            {{- if $mounter.hostPID }}
            # A mount that has stopped after a loss is replaced here.
            - {name: pods, mountPath: {{ $kubelet }}/pods, mountPropagation: Bidirectional}
            {{- end }}
            # A mount sets its read-ahead here, and the container's /sys can be read-only.
            - {name: read-ahead, mountPath: /sys/devices/virtual/bdi}
            {{- if $driver.cache.hostPath }}
            - {name: cache, mountPath: /cache}
            {{- end }}
      volumes:
        - {name: plugins, hostPath: {path: {{ $kubelet }}/plugins, type: Directory}}
        {{- if $mounter.hostPID }}
        - {name: pods, hostPath: {path: {{ $kubelet }}/pods, type: Directory}}
        {{- end }}
        - {name: read-ahead, hostPath: {path: /sys/devices/virtual/bdi, type: Directory}}
        {{- with $driver.cache.hostPath }}
        - {name: cache, hostPath: {path: {{ quote . }}, type: DirectoryOrCreate}}
        {{- end }}
{{- end }}
