{{- /* Refuses values that the schema cannot judge, and with which a pod or a claim would fail later. */}}
{{- $storage := .Values.storage }}
{{- $driver := .Values.driver }}
{{- $mib := 1048576 }}

{{- range $name, $part := dict "storage" $storage "driver" $driver "driver.mounter" $driver.mounter }}
{{- $limit := dig "resources" "limits" "memory" 0 $part | default 0 | include "holdfast.bytes" | int64 }}
{{- $request := dig "resources" "requests" "memory" 0 $part | default 0 | include "holdfast.bytes" | int64 }}
{{- if and $limit (lt $limit $request) (ternary $storage.enabled $driver.enabled (eq $name "storage")) }}
{{- fail (printf "%s.resources requests more memory than its limit" $name) }}
{{- end }}
{{- end }}

{{- if $storage.enabled }}
{{- if and $storage.memory (lt (include "holdfast.flagBytes" $storage.memory | int64) (mul 64 $mib)) }}
{{- fail "storage.memory must be 64M or more" }}
{{- end }}
{{- $own := list "--host" "--advertise" "--listen" "--s3" "--metrics" "--init" "--token-file" }}
{{- $own = concat $own (compact (list (and $storage.memory "--memory") (ternary "--osds" "--format-devices" (not $storage.devices.count)))) }}
{{- $own = concat $own (compact (list (and $storage.zoneLabel "--zone"))) }}
{{- $own = concat $own (compact (list (and (.Values.console).enabled "--console"))) }}
{{- range $storage.extraArgs }}
{{- if has (regexFind "^[^= ]*" .) $own }}
{{- fail (printf "storage.extraArgs has %s, which the chart sets itself" .) }}
{{- else if regexMatch "^--[a-z0-9-]+ " . }}
{{- fail (printf "storage.extraArgs has %q; write --FLAG=VALUE" .) }}
{{- end }}
{{- end }}
{{- end }}

{{- if $driver.enabled }}
{{- $volumes := int64 $driver.maxVolumes }}
{{- /* Without a limit, the mounts share 4G. */}}
{{- $limit := dig "resources" "limits" "memory" 0 $driver.mounter | default "8Gi" | include "holdfast.bytes" | int64 }}
{{- if lt $limit (mul $volumes 128 $mib) }}
{{- fail (printf "driver.maxVolumes=%d needs a driver.mounter.resources.limits.memory of %dMi or more" $volumes (mul $volumes 128)) }}
{{- end }}
{{- if and $driver.cache.hostPath (lt (include "holdfast.flagBytes" $driver.cache.size | int64) (mul $volumes 16 $mib)) }}
{{- fail (printf "driver.maxVolumes=%d needs a driver.cache.size of %dMi or more, in Mi, Gi or Ti" $volumes (mul $volumes 16)) }}
{{- end }}
{{- if gt (len (printf "%s/plugins/%s_state/mounter.sock" (trimSuffix "/" $driver.kubeletDir) $driver.name)) 107 }}
{{- fail "driver.kubeletDir and driver.name are too long for the path of a socket; they may have 79 characters together" }}
{{- end }}
{{- end }}

{{- if and $driver.enabled .Values.storageClass.create }}
{{- $parameters := .Values.storageClass.parameters | default dict }}
{{- if and $storage.enabled $parameters.code }}
{{- $shards := add (splitList "+" $parameters.code | first | atoi) (splitList "+" $parameters.code | last | atoi) }}
{{- $osds := mul $storage.replicas ($storage.devices.count | default $storage.osds) }}
{{- if gt $shards $osds }}
{{- fail (printf "storageClass.parameters.code needs %d OSDs, and the nodes have %d" $shards $osds) }}
{{- end }}
{{- end }}
{{- /* The controller checks the other spellings when it creates a volume. */}}
{{- with regexFind "^[0-9.]+(ms|s|m|h|d|w)?$" ($parameters.outageTimeout | default "") }}
{{- $seconds := mulf (regexFind "[0-9.]+" .) (get (dict "ms" 0.001 "" 1 "s" 1 "m" 60 "h" 3600 "d" 86400 "w" 604800) (regexFind "[a-z]+" .)) }}
{{- if or (lt $seconds 3.0) (gt $seconds 86400.0) }}
{{- fail "storageClass.parameters.outageTimeout must be from 3s to 24h" }}
{{- end }}
{{- end }}
{{- end }}
