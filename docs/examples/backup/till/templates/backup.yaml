{{- $backup := .Values.backup }}
{{- range list "RESTIC_REPOSITORY" "RESTIC_PASSWORD" }}
{{- $_ := required (printf "set backup.env.%s in the site's values" .) (get $backup.env .) }}
{{- end }}
# A restore that keeps failing reads these settings again at each attempt, which it would not do with the pod's spec.
apiVersion: v1
kind: Secret
metadata: {name: till-backup}
data:
  DATABASES: {{ join " " $backup.databases | b64enc | quote }}
  KEEP: {{ b64enc $backup.keep | quote }}
  RESTORE: {{ b64enc $backup.restore | quote }}
  {{- range $name, $value := $backup.env }}
  {{ $name }}: {{ b64enc $value | quote }}
  {{- end }}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: till-backup}
data:
  backup.sh: {{ .Files.Get "backup.sh" | quote }}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: till-backup}
spec:
  schedule: {{ quote $backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    metadata: {labels: {app: till}}
    spec:
      backoffLimit: 1
      template:
        # The local volume places this pod on the application's node, which SQLite's locks require.
        spec:
          restartPolicy: Never
          securityContext: {runAsUser: 1000, runAsGroup: 1000} # the application's user
          containers:
            - name: backup
              image: {{ $backup.image }}
              command: [sh, /backup/backup.sh, backup]
              envFrom: [{secretRef: {name: till-backup}}]
              volumeMounts:
                - {name: data, mountPath: /data}
                - {name: script, mountPath: /backup}
                - {name: sqlite, mountPath: /sqlite}
          volumes:
            - {name: data, persistentVolumeClaim: {claimName: data-till-0}}
            - {name: script, configMap: {name: till-backup}}
            - {name: sqlite, emptyDir: {}}
