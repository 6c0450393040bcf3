{{- define "till.database" -}}
- {name: PGHOST, value: db-rw}
- {name: PGDATABASE, value: app}
- {name: PGUSER, value: app}
- {name: PGPASSWORD, valueFrom: {secretKeyRef: {name: db-app, key: password}}}
{{- end }}

{{- define "till.backupContainer" -}}
image: {{ .Values.image }}
command: [bash, /backup/backup.sh]
env: {{- include "till.database" . | nindent 2 }}
envFrom: [{secretRef: {name: backup}}]
volumeMounts: [{name: scripts, mountPath: /backup}, {name: tmp, mountPath: /tmp}]
{{- end }}

{{- define "till.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
terminationGracePeriodSeconds: 5
volumes: [{name: scripts, configMap: {name: backup}}, {name: tmp, emptyDir: {}}]
{{- end }}
