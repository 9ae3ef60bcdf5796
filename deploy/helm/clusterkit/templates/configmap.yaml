{{- $name := .Release.Name }}
{{- $seeds := list }}
{{- range until (int .Values.replicas) }}
{{- $seeds = append $seeds (printf "%s-%d.%s:7000" $name . (include "clusterkit.domain" $)) }}
{{- end }}
{{- $service := printf "%s.%s" $name .Release.Namespace }}
{{- $hosts := list $name $service (printf "%s.svc" $service) (printf "%s.svc.%s" $service .Values.clusterDomain) }}
{{- /* A service mesh or a forwarded port would make other clients look local. */}}
{{- $settings := dict "cluster_name" $service "expect" (int .Values.replicas) "seeds" $seeds "trust_local" false }}
{{- $_ := set $settings "join_token_file" "/etc/clusterkit/token/token" }}
{{- $_ := set $settings "allowed_hosts" (concat $hosts .Values.tls.hosts) }}
{{- if .Values.tls.publicSecret }}
{{- $_ := set $settings "public_cert" "/etc/clusterkit/tls/tls.crt" }}
{{- $_ := set $settings "public_key" "/etc/clusterkit/tls/tls.key" }}
{{- end }}
{{- range $key, $value := .Values.settings }}
{{- $_ := set $settings $key $value }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "clusterkit.labels" . | nindent 4 }}
data:
  clusterkit.yaml: |
    {{- toYaml $settings | nindent 4 }}
