{{- /* Runs `clusterkit recover` on the volume of a stopped pod. */}}
{{- with (.Values.recover).pod }}
{{- if ne (int $.Values.replicas) 0 }}
{{- fail "recover.pod needs a stopped cluster; set replicas=0, or remove recover.pod if the recovery is done" }}
{{- end }}
{{- if not (regexMatch (printf "^%s-[0-9]+$" (regexQuoteMeta $.Release.Name)) (toString .)) }}
{{- fail (printf "recover.pod is not a pod of this release; use a name such as %s-0" $.Release.Name) }}
{{- end }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $.Release.Name }}-recover
  labels: {{- include "clusterkit.labels" $ | nindent 4 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    # The job stays, because its log has the result.
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  backoffLimit: 0
  template:
    spec:
      {{- include "clusterkit.jobPod" $ | nindent 6 }}
      containers:
        - name: recover
          {{- include "clusterkit.container" $ | nindent 10 }}
          args: [recover, --data-dir, /data/node{{ if eq (toString $.Values.recover.confirmed) "true" }}, --yes{{ end }}]
          resources: {{ toJson $.Values.resources }}
          volumeMounts: [{ name: data, mountPath: /data }]
      volumes:
        - name: data
          persistentVolumeClaim: { claimName: data-{{ . }} }
{{- end }}
