apiVersion: v1
kind: Secret
metadata: {name: till}
stringData: {PAYMENT_KEY: "{{ get .Values.paymentKeys .Values.version }}"}
---
apiVersion: v1
kind: Service
metadata: {name: till}
spec:
  type: LoadBalancer
  selector: {app: till}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: till}
spec:
  replicas: {{ .Values.tills }}
  selector: {matchLabels: {app: till}}
  template:
    metadata:
      labels: {app: till}
      annotations: {version: "{{ .Values.version }}"}
    spec:
      terminationGracePeriodSeconds: 3
      containers:
        - name: till
          image: muster.test/shop:1
          args: ["{{ .Values.command }}"]
          envFrom: [{secretRef: {name: till}}]
          readinessProbe: {httpGet: {path: /ready, port: 8080}, periodSeconds: 5, timeoutSeconds: 3}
