{{- /* Before an upgrade to fewer replicas, drains the nodes that go away, one at a time. A preStop hook can't do that,
because it can't tell a removal from a restart. */}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- $before := int (.Values.previousReplicas | default (dig "spec" "replicas" 0 $running)) }}
{{- $after := int .Values.replicas }}
{{- if and .Values.drainsNodes (gt $before $after) (gt $after 0) }}
{{- if .Values.tls.publicSecret }}
{{- fail "the chart can't drain nodes that have your own certificate; run `clusterkit node drain` for each node that goes away, and upgrade with --set drainsNodes=false" }}
{{- end }}
{{- $options := list "--url" (printf "https://%s:8080" .Release.Name) "--token-file" "/etc/clusterkit/token/token" }}
{{- with .Values.caKey }}
{{- $options = concat $options (list "--ca" (printf "/etc/clusterkit/token/%s" .)) }}
{{- end }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-drain
  labels: {{- include "clusterkit.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 2
  template:
    spec:
      {{- include "clusterkit.jobPod" . | nindent 6 }}
      initContainers:
        {{- /* The second round finds nodes that have joined during the first. */}}
        {{- range $round := list "drain" "confirm" }}
        {{- range untilStep $after $before 1 | toJson | fromJsonArray | reverse }}
        - name: {{ $round }}-{{ . }}
          {{- include "clusterkit.commandContainer" $ | nindent 10 }}
          args: {{ concat (list "node" "drain" (printf "%s-%v" $.Release.Name .) "--ignore-not-found") $options | toJson }}
        {{- end }}
        {{- end }}
      containers:
        - name: list
          {{- include "clusterkit.commandContainer" . | nindent 10 }}
          args: {{ concat (list "node" "list") $options | toJson }}
      volumes:
        {{- include "clusterkit.tokenVolume" . | nindent 8 }}
{{- end }}
