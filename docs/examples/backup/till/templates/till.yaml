# A StatefulSet, unlike a Deployment, creates its claim again after the volume was lost.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: till}
spec:
  selector: {matchLabels: {app: till}}
  template:
    metadata: {labels: {app: till}}
    spec:
      terminationGracePeriodSeconds: 1
      securityContext: {runAsUser: 1000, runAsGroup: 1000, fsGroup: 1000}
      initContainers:
        - name: restore
          image: {{ .Values.backup.image }}
          command: [sh, /backup/backup.sh, restore]
          envFrom: [{secretRef: {name: till-backup}}]
          volumeMounts: [{name: data, mountPath: /data}, {name: script, mountPath: /backup}]
      containers:
        # Replace this container with your application.
        - name: till
          image: {{ .Values.backup.image }}
          command:
            - sh
            - -ec
            - |
              sqlite3 /data/till.db 'PRAGMA journal_mode = WAL' 'CREATE TABLE IF NOT EXISTS sales (item TEXT)'
              exec sleep infinity
          readinessProbe: {exec: {command: [test, -s, /data/till.db]}}
          volumeMounts: [{name: data, mountPath: /data}]
      volumes: [{name: script, configMap: {name: till-backup}}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
