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

{{- define "clusterkit.tokenVolume" -}}
- name: token
  secret:
    secretName: {{ required "set tokenSecret to the name of a secret with a founding token; see docs/deployment.md" .Values.tokenSecret }}
    defaultMode: 0440
{{- end }}
