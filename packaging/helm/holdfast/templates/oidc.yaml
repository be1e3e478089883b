{{- if and .Values.storage.enabled (.Values.oidc).enabled }}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "holdfast.metadata" (list . "oidc") | nindent 2 }}
data:
  # Discovery needs authentication here, and may name a host that pods cannot reach.
  oidc.toml: |
    [provider.kubernetes]
    issuer = {{ .Values.oidc.issuer | default (printf "https://kubernetes.default.svc.%s" .Values.clusterDomain) | quote }}
    audience = {{ .Values.oidc.audience | default "holdfast" | quote }}
    jwks-url = "https://kubernetes.default.svc/openid/v1/jwks"
    ca-file = "/var/run/secrets/kubernetes.io/serviceaccount/ca.crt"
    bearer-file = "/var/run/secrets/kubernetes.io/serviceaccount/token"
    {{- .Values.oidc.rules | default "" | nindent 4 }}
{{- end }}
