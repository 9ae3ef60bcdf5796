apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "clusterkit.labels" . | nindent 4 }}
spec:
  selector: {{- include "clusterkit.selector" . | nindent 4 }}
  ports:
    - { name: https, port: 8080, targetPort: public }
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{- include "clusterkit.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # Nodes must find each other before they are ready, and while they stop.
  publishNotReadyAddresses: true
  selector: {{- include "clusterkit.selector" . | nindent 4 }}
  ports:
    - { name: https, port: 8080, targetPort: public }
    - { name: tcp-nodes, port: 7000, targetPort: nodes }
