# Runs rebuild.sh. It is in this chart because it needs the tools in the till's image.
apiVersion: v1
kind: ConfigMap
metadata: {name: db-rebuild}
data: {{- (.Files.Glob "rebuild.sh").AsConfig | nindent 2 }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: db-rebuild}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: db-rebuild}
rules:
  - {apiGroups: [""], resources: [pods], verbs: [list, patch]}
  - {apiGroups: [""], resources: [pods/log], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: db-rebuild}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: db-rebuild}
subjects: [{kind: ServiceAccount, name: db-rebuild, namespace: {{ .Release.Namespace }}}]
---
# Not a CronJob, because a new pod every minute would wear the disk.
apiVersion: apps/v1
kind: Deployment
metadata: {name: db-rebuild}
spec:
  selector: {matchLabels: {app: db-rebuild}}
  template:
    metadata: {labels: {app: db-rebuild}}
    spec:
      serviceAccountName: db-rebuild
      enableServiceLinks: false
      securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      terminationGracePeriodSeconds: 1 # the shell ignores SIGTERM, and has nothing to finish
      volumes: [{name: scripts, configMap: {name: db-rebuild}}]
      containers:
        - name: rebuild
          image: {{ .Values.image }}
          command: [bash, -c, "while sleep 30; do bash /scripts/rebuild.sh; done"]
          env: [{name: NAMESPACE, value: {{ quote .Release.Namespace }}}]
          volumeMounts: [{name: scripts, mountPath: /scripts}]
          resources: {requests: {cpu: 1m, memory: 8Mi}}
