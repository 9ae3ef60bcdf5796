{{- define "clusterkit.selector" -}}
app.kubernetes.io/name: clusterkit
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "clusterkit.labels" -}}
{{ include "clusterkit.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* The domain of the names of the pods. */}}
{{- define "clusterkit.domain" -}}
{{ .Release.Name }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "clusterkit.container" -}}
{{- if kindIs "float64" .Values.image.tag }}
{{- fail "quote image.tag, because YAML reads it as a number and may change it, such as 1.10 to 1.1" }}
{{- end -}}
image: {{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{- define "clusterkit.pod" -}}
automountServiceAccountToken: false
{{- /* The variables of a service whose name begins with ck- would be refused as unknown settings. */}}
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
{{- end }}

{{/* Jobs run on the same kind of machine as the nodes, but may share a machine with a node. */}}
{{- define "clusterkit.jobPod" -}}
{{ include "clusterkit.pod" . }}
affinity: {{ pick (.Values.affinity | default dict) "nodeAffinity" | toJson }}
restartPolicy: Never
{{- end }}

{{/* A container that runs a command with the token. A quota of the namespace may require its resources. */}}
{{- define "clusterkit.commandContainer" -}}
{{ include "clusterkit.container" . }}
resources:
  requests: { cpu: 100m, memory: 256Mi }
  limits: { cpu: 500m, memory: 256Mi }
volumeMounts: [{ name: token, mountPath: /etc/clusterkit/token, readOnly: true }]
{{- end }}

{{- define "clusterkit.tokenVolume" -}}
- name: token
  secret:
    secretName: {{ required "set tokenSecret to the name of a secret with a founding token; see docs/deployment.md" .Values.tokenSecret }}
    defaultMode: 0440
{{- end }}
