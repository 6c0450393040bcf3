apiVersion: v1
kind: Secret
metadata: {name: till-tls}
type: kubernetes.io/tls
data:
  tls.crt: {{ required "set tls.certificate in the site's values" .Values.tls.certificate | b64enc }}
  tls.key: {{ required "set tls.key in the site's values" .Values.tls.key | b64enc }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: till
  annotations:
    muster/probe: / # succeeds only if a sale would
    traefik.ingress.kubernetes.io/router.entrypoints: websecure # no plain HTTP
spec:
  tls: [{hosts: [{{ quote .Values.host }}], secretName: till-tls}]
  rules:
    - host: {{ quote .Values.host }}
      http:
        paths: [{path: /, pathType: Prefix, backend: {service: {name: till, port: {name: http}}}}]
