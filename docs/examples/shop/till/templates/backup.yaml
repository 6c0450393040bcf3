{{- $backup := .Values.backup }}
{{- range list "RESTIC_REPOSITORY" "RESTIC_PASSWORD" }}
  {{- $_ := required (printf "set backup.env.%s in the site's values" .) (get $backup.env .) }}
{{- end }}
{{- $restore := $backup.restore | default "" }}
{{- if not (and (kindIs "string" $restore) (regexMatch "^([0-9a-f]{8}(-[0-9]+)?)?$" $restore)) }}
  {{- fail "backup.restore must be the eight characters of a backup's ID, in quotes" }}
{{- end }}
{{- $newUntil := $backup.newUntil | default "" | toString | trimSuffix "T00:00:00Z" }}
{{- if not (regexMatch "^([0-9]{4}-[0-9]{2}-[0-9]{2})?$" $newUntil) }}
  {{- fail "backup.newUntil must be a date in the format YYYY-MM-DD" }}
{{- end }}
apiVersion: v1
kind: Secret
metadata: {name: backup}
data:
  KEEP: {{ b64enc $backup.keep | quote }}
  {{- with $newUntil }}
  NEW_UNTIL: {{ b64enc . | quote }}
  {{- end }}
  {{- with $restore }}
  RESTORE: {{ b64enc . | quote }}
  {{- end }}
  {{- range $name, $value := $backup.env }}
  {{ $name }}: {{ b64enc $value | quote }}
  {{- end }}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: backup}
data: {{- (.Files.Glob "backup/*").AsConfig | nindent 2 }}
---
# A planned reboot waits for a running backup.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: backup}
spec:
  minAvailable: 1 # maxUnavailable does not work for Jobs
  selector: {matchLabels: {app: backup}}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: backup
  annotations: {muster/backup-max-age: {{ quote $backup.maxAge }}}
spec:
  schedule: {{ quote $backup.schedule }}
  concurrencyPolicy: Forbid
  successfulJobsHistoryLimit: 1
  jobTemplate:
    spec:
      activeDeadlineSeconds: 3000 # one that hangs would block all later ones, and reboots
      backoffLimit: 4 # after a power cut, it starts before the database
      template:
        metadata: {labels: {app: backup}}
        spec:
          {{- include "till.pod" . | nindent 10 }}
          restartPolicy: Never
          containers:
            - name: backup
              args: [backup, postgres]
              {{- include "till.backupContainer" . | nindent 14 }}
