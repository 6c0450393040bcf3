apiVersion: v1
kind: Service
metadata: {name: store}
spec:
  selector: {app: store}
  ports: [{port: 9090}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: store}
spec:
  replicas: 1
  selector: {matchLabels: {app: store}}
  template:
    metadata: {labels: {app: store}}
    spec:
      terminationGracePeriodSeconds: 3
      containers:
        - name: store
          image: muster.test/shop:1
          args: [store]
          volumeMounts: [{name: sales, mountPath: /data}]
          readinessProbe: {httpGet: {path: /ready, port: 9090}, periodSeconds: 5, timeoutSeconds: 3}
  volumeClaimTemplates:
    - metadata: {name: sales}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
