{{- /* Kubernetes takes an empty value for 1, which would remove the other nodes without a drain. */}}
{{- if not (regexMatch "^(0|[1-9][0-9]*)$" (toString .Values.replicas)) }}
{{- fail "replicas must be a number of nodes, such as 3" }}
{{- end }}
{{- /* Kubernetes appends 11 characters to the name, for a label of at most 63. */}}
{{- if gt (len .Release.Name) 52 }}
{{- fail "the name of the release has more than 52 characters; choose a shorter name" }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "clusterkit.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ .Release.Name }}-nodes
  # No node is ready before a majority runs.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "clusterkit.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "clusterkit.labels" . | nindent 8 }}
      annotations:
        # Changed settings restart the pods. Another number of replicas doesn't.
        checksum/settings: {{ list .Values.settings .Values.tls | toJson | sha256sum | quote }}
    spec:
      {{- include "clusterkit.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ add .Values.stopWaitSeconds (.Values.stopSeconds | default 45) }}
      affinity:
        {{- if .Values.affinity }}
        {{- toYaml .Values.affinity | nindent 8 }}
        {{- else }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "clusterkit.selector" . | nindent 20 }}
        {{- end }}
      containers:
        - name: clusterkit
          {{- include "clusterkit.container" . | nindent 10 }}
          args: [serve, --config, /etc/clusterkit/settings/clusterkit.yaml]
          env:
            - name: CK_NODE_ID
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - { name: CK_LISTEN, value: "{{ .Values.listenHost }}:7000" }
            - { name: CK_HTTP_ADDR, value: "{{ .Values.listenHost }}:8080" }
            - name: CK_ADVERTISE
              value: $(CK_NODE_ID).{{ include "clusterkit.domain" . }}:7000
            - name: CK_ADVERTISE_HTTP
              value: $(CK_NODE_ID).{{ include "clusterkit.domain" . }}:8080
          ports:
            - { name: public, containerPort: 8080 }
            - { name: nodes, containerPort: 7000 }
          # A start reads the whole log.
          startupProbe:
            httpGet: { path: /livez, port: public }
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: { path: /livez, port: public }
            periodSeconds: 10
            timeoutSeconds: 5
          readinessProbe:
            httpGet: { path: /readyz, port: public }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          lifecycle:
            # Waits for the pod that was restarted before this one. SIGTERM then drains leaderships and connections.
            preStop:
              exec:
                command: [clusterkit, node, stop-check, --wait, {{ .Values.stopWaitSeconds }}s, --token-file, /etc/clusterkit/token/token]
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: settings, mountPath: /etc/clusterkit/settings, readOnly: true }
            - { name: token, mountPath: /etc/clusterkit/token, readOnly: true }
            {{- if .Values.tls.publicSecret }}
            - { name: tls, mountPath: /etc/clusterkit/tls, readOnly: true }
            {{- end }}
      volumes:
        - name: settings
          configMap: { name: {{ .Release.Name }} }
        {{- include "clusterkit.tokenVolume" . | nindent 8 }}
        {{- if .Values.tls.publicSecret }}
        - name: tls
          secret: { secretName: {{ .Values.tls.publicSecret }}, defaultMode: 0440 }
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests: { storage: {{ .Values.storage.size | quote }} }
