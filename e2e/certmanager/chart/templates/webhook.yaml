apiVersion: v1
kind: Service
metadata: {name: cert-manager-webhook}
spec:
  selector: {component: webhook}
  ports: [{port: 443, targetPort: {{ .Values.webhookPort }}}]
{{- range $kind, $path := dict "Mutating" "/mutate" "Validating" "/validate" }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: {{ $kind }}WebhookConfiguration
metadata:
  name: cert-manager-webhook
  annotations: {cert-manager.io/inject-ca-from-secret: cert-manager/cert-manager-webhook-ca}
webhooks:
- name: webhook.cert-manager.io
  admissionReviewVersions: [v1]
  sideEffects: None
  failurePolicy: Fail
  clientConfig: {service: {namespace: cert-manager, name: cert-manager-webhook, path: {{ $path }}}}
  rules:
  - apiGroups: [cert-manager.io]
    apiVersions: [v1]
    {{- if eq $kind "Mutating" }}
    operations: [CREATE]
    resources: [certificaterequests]
    {{- else }}
    operations: [CREATE, UPDATE]
    resources: ["*/*"]
    {{- end }}
{{- end }}
