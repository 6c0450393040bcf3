apiVersion: v1
kind: ConfigMap
metadata:
  name: appliance
  namespace: default
data:
  topic: heartbeat
