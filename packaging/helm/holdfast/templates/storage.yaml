{{- if .Values.storage.enabled }}
{{- $name := include "holdfast.name" . }}
{{- $storage := .Values.storage }}
{{- $devices := until (int $storage.devices.count) }}
{{- $zoneLabel := and (include "holdfast.hasNewFlags" .) $storage.zoneLabel }}
{{- $isRedundant := gt (int $storage.replicas) 1 }}
{{- if and .Values.driver.enabled .Values.storageClass.create .Values.storageClass.default (not $storage.storageClassName) }}
{{- fail "storageClass.default needs storage.storageClassName, because the nodes cannot store their data on Holdfast" }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "holdfast.labels" (list . "storage") | nindent 4 }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ $storage.replicas }}
  # No node is ready without a majority. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "holdfast.labels" (list . "storage") | nindent 6 }}
  template:
    metadata:
      labels: {{- include "holdfast.labels" (list . "storage") | nindent 8 }}
      annotations: {kubectl.kubernetes.io/default-container: holdfast}
    spec:
      serviceAccountName: {{ $name }}-storage
      enableServiceLinks: false
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      {{- /* helm upgrade --reuse-values supplies no default for a new value. */}}
      priorityClassName: {{ dig "priorityClassName" "system-node-critical" $storage | quote }}
      nodeSelector: {{ toJson $storage.nodeSelector }}
      tolerations: {{ toJson $storage.tolerations }}
      terminationGracePeriodSeconds: {{ add $storage.stopWaitSeconds 120 }}
      {{- $term := dict "topologyKey" $storage.topologyKey "labelSelector" (dict "matchLabels" (include "holdfast.labels" (list . "storage") | fromYaml)) }}
      {{- if eq $storage.antiAffinity "required" }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $term }}]
      {{- else if eq $storage.antiAffinity "preferred" }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, podAffinityTerm: {{ toJson $term }}}]
      {{- end }}
      {{- with $zoneLabel }}
      # DoNotSchedule would keep the pods off all machines without the label.
      topologySpreadConstraints:
        - {maxSkew: 1, topologyKey: {{ quote . }}, whenUnsatisfiable: ScheduleAnyway, labelSelector: {{ toJson $term.labelSelector }}}
      {{- end }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 7400
        runAsGroup: 7400
        fsGroup: 7400
        # Otherwise kubelet makes the node's secrets readable by the group at every start.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
        {{- if $devices }}
        supplementalGroups: [{{ int $storage.devices.group }}]
        {{- end }}
      initContainers:
        - name: fetch-token
          {{- include "holdfast.image" . | nindent 10 }}
          {{- include "holdfast.unprivileged" . | nindent 10 }}
          command:
            - sh
            - -c
            - |
              if test "$POD" = {{ $name }}-0; then set -- --may-found; fi
              exec holdfast csi fetch-token --data /data/node --join-secret {{ $name }}-join --output /tokens/node.token "$@"
          env: [{name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]
          resources: {{ toJson .Values.driver.resources }}
          volumeMounts: [{name: tokens, mountPath: /tokens}, {name: data, mountPath: /data}]
        {{- if $zoneLabel }}
        - name: fetch-zone
          {{- include "holdfast.image" . | nindent 10 }}
          {{- include "holdfast.unprivileged" . | nindent 10 }}
          args: [csi, fetch-zone, --data=/data/node, --machine=$(MACHINE), --label={{ $zoneLabel }}, --output=/tokens/zone]
          env: [{name: MACHINE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
          resources: {{ toJson .Values.driver.resources }}
          volumeMounts: [{name: tokens, mountPath: /tokens}, {name: data, mountPath: /data}]
        {{- end }}
      containers:
        - name: holdfast
          {{- include "holdfast.image" . | nindent 10 }}
          {{- include "holdfast.unprivileged" . | nindent 10 }}
          command:
            - sh
            - -c
            - |
              # Only the first pod of a new cluster gets no file. A member needs no token, so its file can be empty.
              if test -s /tokens/node.token; then
                set -- "$@" --join "$NODES" --token-file /tokens/node.token
              elif ! test -e /tokens/node.token; then
                set -- "$@" --init
              fi
              {{- if $zoneLabel }}
              if test -s /tokens/zone; then
                read -r zone < /tokens/zone
                set -- "$@" "--zone=$zone"
              fi
              {{- end }}
              exec holdfast up "$@"
            - holdfast
          args:
            {{- if $devices }}
            {{- range $devices }}
            - /dev/holdfast-{{ . }}
            {{- end }}
            - --meta=/data/node
            - --format-devices
            {{- else }}
            - /data/node
            - --osds={{ $storage.osds }}
            {{- end }}
            - --host=$(POD)
            - --advertise=$(POD).{{ include "holdfast.domain" . }}:7400
            - --listen=0.0.0.0:7400
            - --s3=0.0.0.0:9000
            {{- if (.Values.console).enabled }}
            - --console=0.0.0.0:9001
            {{- end }}
            {{- if (.Values.oidc).enabled }}
            - --oidc-file=/oidc/oidc.toml
            {{- end }}
            - --metrics=0.0.0.0:9400
            {{- with $storage.memory }}
            - --memory={{ . }}
            {{- end }}
            {{- if $storage.rotateToSecret }}
            - --rotate-to=/rotate-to/cluster.keys
            {{- end }}
            {{- range $storage.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NODES, value: {{ include "holdfast.addresses" . | quote }}}
            - {name: HOLDFAST_DATA, value: /data/node}
            {{- with $storage.buckets }}
            - {name: HOLDFAST_CREATE_BUCKET, value: {{ join "," . | quote }}}
            - {name: HOLDFAST_CREATE_BUCKET_NODES, value: {{ $storage.replicas | quote }}}
            {{- end }}
            - {name: HOLDFAST_ROOT_ACCESS_KEY_FILE, value: /root-key/AWS_ACCESS_KEY_ID}
            - {name: HOLDFAST_ROOT_SECRET_KEY_FILE, value: /root-key/AWS_SECRET_ACCESS_KEY}
          ports:
            - {name: cluster, containerPort: 7400}
            - {name: s3, containerPort: 9000}
            {{- if (.Values.console).enabled }}
            - {name: console, containerPort: 9001}
            {{- end }}
            - {name: metrics, containerPort: 9400}
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 3
            timeoutSeconds: 5
          # It passes during a long recovery, and without a leader.
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            timeoutSeconds: 10
            failureThreshold: 12
          {{- if $isRedundant }}
          lifecycle:
            preStop:
              exec:
                command:
                  - sh
                  - -c
                  - |
                    # Waiting is useless without a leader, and after an uninstallation, which removes the nodes from the DNS.
                    # The pod's own name stays in its /etc/hosts.
                    a_peer_is_ready() {
                      for node in $(echo "$NODES" | tr , ' '); do
                        test "${node%%.*}" != "$POD" && timeout 5 wget -qO- "http://${node%:*}:9400/readyz" && return
                      done
                    }
                    read -r start _ < /proc/uptime
                    failures=0
                    until holdfast cluster ok-to-stop "$POD" {{- if include "holdfast.hasNewFlags" . }} --reserve{{ end }} 2> /proc/1/fd/2; do
                      if a_peer_is_ready; then failures=0; else failures=$((failures + 1)); fi
                      read -r now _ < /proc/uptime
                      if test $failures -ge 5 || test $((${now%.*} - ${start%.*})) -ge {{ int $storage.stopWaitSeconds }}; then break; fi
                      sleep 2
                    done
          {{- end }}
          resources: {{ toJson $storage.resources }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tokens, mountPath: /tokens, readOnly: true}
            - {name: root-key, mountPath: /root-key, readOnly: true}
            {{- if $storage.rotateToSecret }}
            - {name: rotate-to, mountPath: /rotate-to, readOnly: true}
            {{- end }}
            {{- if (.Values.oidc).enabled }}
            - {name: oidc, mountPath: /oidc, readOnly: true}
            {{- end }}
          {{- with $devices }}
          volumeDevices:
            {{- range . }}
            - {name: device-{{ . }}, devicePath: /dev/holdfast-{{ . }}}
            {{- end }}
          {{- end }}
        - name: tokens
          {{- include "holdfast.image" . | nindent 10 }}
          {{- include "holdfast.unprivileged" . | nindent 10 }}
          args:
            - csi
            - publish-tokens
            - --data=/data/node
            - --nodes={{ $storage.replicas }}
            - --join-secret={{ $name }}-join
            {{- if .Values.driver.enabled }}
            - --driver-secret={{ $name }}-driver
            {{- if include "holdfast.hasNewFlags" . }}
            - --mounts-secret={{ $name }}-mounts
            {{- end }}
            - --prefix={{ .Values.driver.prefix }}
            {{- end }}
          resources: {{ toJson .Values.driver.resources }}
          volumeMounts: [{name: data, mountPath: /data}]
      volumes:
        - {name: tokens, emptyDir: {medium: Memory}}
        - {name: root-key, secret: {secretName: {{ include "holdfast.s3Secret" . | quote }}, defaultMode: 0440}}
        {{- with $storage.rotateToSecret }}
        - {name: rotate-to, secret: {secretName: {{ quote . }}, defaultMode: 0440}}
        {{- end }}
        {{- if (.Values.oidc).enabled }}
        - name: oidc
          projected:
            sources:
              - configMap: {name: {{ $name }}-oidc}
              {{- with .Values.oidc.existingSecret }}
              - secret: {name: {{ quote . }}}
              {{- end }}
        {{- end }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ $storage.size }}}}
        {{- with $storage.storageClassName }}
        storageClassName: {{ quote . }}
        {{- end }}
    {{- range $devices }}
    - metadata: {name: device-{{ . }}}
      spec:
        accessModes: [ReadWriteOnce]
        volumeMode: Block
        resources: {requests: {storage: {{ $storage.devices.size }}}}
        {{- with $storage.devices.storageClassName }}
        storageClassName: {{ quote . }}
        {{- end }}
    {{- end }}
{{- if $zoneLabel }}
{{- $role := printf "%s-%s-zones" .Release.Namespace $name }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $role }}
  labels: {{- include "holdfast.labels" (list . "storage") | nindent 4 }}
rules: [{apiGroups: [""], resources: [nodes], verbs: [get]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $role }}
  labels: {{- include "holdfast.labels" (list . "storage") | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $role }}}
subjects: [{kind: ServiceAccount, name: {{ $name }}-storage, namespace: {{ .Release.Namespace | quote }}}]
{{- end }}
{{- if $isRedundant }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "holdfast.metadata" (list . "storage") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "holdfast.labels" (list . "storage") | nindent 6 }}
{{- end }}
{{- end }}
