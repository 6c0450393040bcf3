apiVersion: apps/v1
kind: DaemonSet
metadata: {name: {{ .Release.Name }}}
spec:
  selector: {matchLabels: {app: {{ .Release.Name }}}}
  template:
    metadata:
      labels: {app: {{ .Release.Name }}}
      annotations: {checksum/scrape: {{ .Files.Get "scrape.yaml" | sha256sum | quote }}}
    spec:
      serviceAccountName: {{ .Release.Name }}
      tolerations: [{operator: Exists}]
      containers:
        - name: vmagent
          image: {{ .Values.image }}
          args:
            - -httpListenAddr=127.0.0.1:8429 # it accepts samples without authentication
            - -promscrape.config=/config/scrape.yaml
            - -promscrape.suppressDuplicateScrapeTargetErrors # each container of a pod yields the same target
            - {{ print "-remoteWrite.url=" (required "set url in the site's values" .Values.url) | quote }}
            - -remoteWrite.tmpDataPath=/queue
            - -remoteWrite.maxDiskUsagePerURL={{ .Values.queueSize }}
            - -remoteWrite.queues=1 # each sender holds one block in memory, which a power cut loses
            {{- if .Values.username }}
            - {{ print "-remoteWrite.basicAuth.username=" .Values.username | quote }}
            - -remoteWrite.basicAuth.passwordFile=/config/password
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - {name: SITE, value: {{ required "set site in the site's values" .Values.site | quote }}}
            - {name: INTERVAL, value: {{ quote .Values.interval }}}
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: NODE_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
          resources: {{ toJson .Values.resources }}
          # It runs as root, which owns the queue's directory.
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}, readOnlyRootFilesystem: true}
          volumeMounts: [{name: config, mountPath: /config}, {name: queue, mountPath: /queue}]
      volumes:
        - {name: config, secret: {secretName: {{ .Release.Name }}}}
        # Most other directories of Muster's OS image are in memory.
        - {name: queue, hostPath: {path: /var/lib/rancher/vmagent/{{ .Release.Name }}, type: DirectoryOrCreate}}
---
apiVersion: v1
kind: Secret
metadata: {name: {{ .Release.Name }}}
data:
  scrape.yaml: {{ .Files.Get "scrape.yaml" | b64enc }}
  password: {{ b64enc .Values.password | quote }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: {{ .Release.Name }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: {{ .Release.Name }}}
rules: [{apiGroups: [""], resources: [pods], verbs: [list, watch]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: {{ .Release.Name }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ .Release.Name }}}
subjects: [{kind: ServiceAccount, name: {{ .Release.Name }}, namespace: {{ .Release.Namespace }}}]
