{{- $name := .Release.Name }}
{{- $seeds := list }}
{{- range until (int .Values.replicas) }}
{{- $seeds = append $seeds (printf "%s-%d.%s:7000" $name . (include "clusterkit.domain" $)) }}
{{- end }}
{{- $clusterName := printf "%s.%s" $name .Release.Namespace }}
{{- if gt (len $clusterName) 64 }}
{{- $clusterName = printf "%s-%s" (trunc 55 $clusterName) (sha256sum $clusterName | trunc 8) }}
{{- end }}
{{- $hosts := list }}
{{- range list $name (printf "%s-nodes" $name) }}
{{- $host := printf "%s.%s" . $.Release.Namespace }}
{{- $hosts = concat $hosts (list . $host (printf "%s.svc" $host) (printf "%s.svc.%s" $host $.Values.clusterDomain)) }}
{{- end }}
{{- /* A service mesh or a forwarded port would make other clients look local. */}}
{{- $settings := dict "cluster_name" $clusterName "expect" (int .Values.replicas) "seeds" $seeds "trust_local" false }}
{{- $_ := set $settings "join_token_file" "/etc/clusterkit/token/token" }}
{{- $_ := set $settings "allowed_hosts" (concat $hosts .Values.tls.hosts) }}
{{- if .Values.tls.publicSecret }}
{{- $_ := set $settings "public_cert" "/etc/clusterkit/tls/tls.crt" }}
{{- $_ := set $settings "public_key" "/etc/clusterkit/tls/tls.key" }}
{{- end }}
{{- /* Moving a pod and its volume takes minutes. */}}
{{- $_ := set $settings "gone_after" "5m" }}
{{- /* The first pods must still run when the last one is scheduled, and not wait for a restart. */}}
{{- $_ := set $settings "join_timeout" "1h" }}
{{- range $key, $value := .Values.settings }}
{{- if has $key (list "node_id" "data_dir" "listen" "http_addr" "advertise" "advertise_http") }}
{{- fail (printf "settings.%s would have no effect, because the chart sets it; remove it, and see listenHost for IPv6" $key) }}
{{- end }}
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
