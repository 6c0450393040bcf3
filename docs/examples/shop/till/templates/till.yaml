apiVersion: v1
kind: Secret
metadata: {name: till}
data:
  PAYMENT_KEY: {{ required "set paymentKey in the site's values" .Values.paymentKey | b64enc }}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: till}
spec:
  replicas: {{ .Values.replicas }}
  selector: {matchLabels: {app: till}}
  template:
    metadata: {labels: {app: till}}
    spec:
      {{- include "till.pod" . | nindent 6 }}
      # A machine that is cordoned or down still counts, so its replica waits for it. A shop of one machine runs both.
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          labelSelector: {matchLabels: {app: till}}
          matchLabelKeys: [pod-template-hash]
      initContainers:
        # Every pod that writes to the database must start with this container.
        - name: restore
          args: [restore, postgres]
          {{- include "till.backupContainer" . | nindent 10 }}
        # Replace the next two with your application.
        - name: migrate
          image: {{ .Values.image }}
          command: [psql, --command]
          args:
            - |
              SELECT pg_advisory_xact_lock(1);
              CREATE TABLE IF NOT EXISTS sales (number bigint PRIMARY KEY, sold_at timestamptz NOT NULL DEFAULT now())
          env: {{- include "till.database" . | nindent 12 }}
      containers:
        - name: till
          image: {{ .Values.image }}
          command: [till]
          env: {{- include "till.database" . | nindent 12 }}
          envFrom: [{secretRef: {name: till}}]
          ports: [{name: http, containerPort: 8080}]
          readinessProbe: {httpGet: {path: /ready, port: http}, periodSeconds: 5, timeoutSeconds: 3}
          lifecycle: {preStop: {sleep: {seconds: 3}}} # until the Service has stopped sending requests
          resources: {requests: {cpu: 10m, memory: 32Mi}}
---
apiVersion: v1
kind: Service
metadata: {name: till}
spec:
  selector: {app: till}
  ports: [{name: http, port: 80, targetPort: http}]
