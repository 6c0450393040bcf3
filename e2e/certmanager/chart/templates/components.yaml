apiVersion: v1
kind: ServiceAccount
metadata: {name: cert-manager}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: cert-manager}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cluster-admin}
subjects: [{kind: ServiceAccount, name: cert-manager, namespace: cert-manager}]
{{- range list "controller" "cainjector" "webhook" }}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: cert-manager-{{ . }}}
spec:
  selector: {matchLabels: {component: {{ . }}}}
  template:
    metadata: {labels: {component: {{ . }}}}
    spec:
      serviceAccountName: cert-manager
      securityContext: {runAsUser: 65532}
      containers:
      - name: {{ . }}
        image: {{ $.Values.image }}
        args: [{{ . }}]
        {{- if eq . "webhook" }}
        readinessProbe: {httpGet: {path: /healthz, port: 6080}, periodSeconds: 2}
        {{- end }}
{{- end }}
