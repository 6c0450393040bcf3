{{- range .Files.Get "release.yaml" | splitList "\n---\n" }}
  {{- $object := fromYaml . }}
  {{- if eq $object.kind "Deployment" }}
    {{- $pod := $object.spec.template.spec }}
    {{- $manager := first $pod.containers }}
    {{- $_ := set $object.spec "replicas" $.Values.replicaCount }}
    {{- $_ = set $pod "topologySpreadConstraints" $.Values.topologySpreadConstraints }}
    {{- $_ = set $manager "env" (concat $manager.env $.Values.additionalEnv) }}
    {{- $_ = set $manager "resources" $.Values.resources }}
    {{- $_ = set $manager "imagePullPolicy" "IfNotPresent" }}
  {{- end }}
  {{- if ne $object.kind "Namespace" }}
---
{{ toYaml $object }}
  {{- end }}
{{- end }}
