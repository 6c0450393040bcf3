{{- $routes := list "IngressRoute" "IngressRouteTCP" "IngressRouteUDP" "Middleware" "MiddlewareTCP" }}
{{- $backends := list "ServersTransport" "ServersTransportTCP" "TLSOption" "TLSStore" "TraefikService" }}
{{- range concat $routes $backends }}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: {{ lower . }}s.traefik.io}
spec:
  group: traefik.io
  names: {kind: {{ . }}, plural: {{ lower . }}s}
  scope: Namespaced
  versions:
  - name: v1alpha1
    served: true
    storage: true
    schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
{{- end }}
