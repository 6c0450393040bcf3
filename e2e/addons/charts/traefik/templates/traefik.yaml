{{- /* K3s starts both jobs at once, so this one usually fails first, as it does there. */}}
{{- if not (.Capabilities.APIVersions.Has "traefik.io/v1alpha1/TraefikService") }}
{{- fail "the chart traefik-crd is not installed yet" }}
{{- end }}
{{- $labels := dict "app.kubernetes.io/name" "traefik" "app.kubernetes.io/instance" "traefik-kube-system" | toJson }}
apiVersion: v1
kind: ServiceAccount
metadata: {name: traefik}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: traefik-kube-system}
rules:
- {apiGroups: [""], resources: [configmaps, namespaces, nodes, secrets, services], verbs: [get, list, watch]}
- {apiGroups: [""], resources: [pods], verbs: [get]}
- {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch]}
- {apiGroups: [networking.k8s.io], resources: [ingresses, ingressclasses], verbs: [get, list, watch]}
- {apiGroups: [networking.k8s.io], resources: [ingresses/status], verbs: [update]}
- {apiGroups: [traefik.io], resources: ["*"], verbs: [get, list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: traefik-kube-system}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: traefik-kube-system}
subjects: [{kind: ServiceAccount, name: traefik, namespace: kube-system}]
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: traefik, annotations: {ingressclass.kubernetes.io/is-default-class: "true"}}
spec: {controller: traefik.io/ingress-controller}
---
apiVersion: v1
kind: Service
metadata: {name: traefik, labels: {{ $labels }}}
spec:
  type: LoadBalancer
  selector: {{ $labels }}
  ports: [{name: web, port: 80, targetPort: web}, {name: websecure, port: 443, targetPort: websecure}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: traefik, labels: {{ $labels }}}
spec:
  replicas: {{ .Values.deployment.replicas }}
  strategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}
  selector: {matchLabels: {{ $labels }}}
  template:
    metadata: {labels: {{ $labels }}}
    spec:
      {{- pick .Values "affinity" "nodeSelector" "priorityClassName" "tolerations" "topologySpreadConstraints"
        | toYaml | nindent 6 }}
      serviceAccountName: traefik
      terminationGracePeriodSeconds: 60
      securityContext: {runAsNonRoot: true, runAsUser: 65532, runAsGroup: 65532}
      containers:
      - name: traefik
        image: muster.test/traefik:1
        args:
        - --global.checkNewVersion=false
        - --entryPoints.traefik.address=:8080/tcp
        - --entryPoints.web.address=:8000/tcp
        - --entryPoints.websecure.address=:8443/tcp
        - --entryPoints.websecure.http.tls=true
        - --ping=true
        - --providers.kubernetesingress.ingressendpoint.publishedservice=kube-system/traefik
        {{- range $name, $provider := .Values.providers }}
        - --providers.{{ lower $name }}.allowEmptyServices=true
        {{- if $provider.nativeLBByDefault }}
        - --providers.{{ lower $name }}.nativeLBByDefault=true
        {{- end }}
        {{- end }}
        {{- range .Values.additionalArguments }}
        - {{ quote . }}
        {{- end }}
        ports: [{name: web, containerPort: 8000}, {name: websecure, containerPort: 8443}]
        readinessProbe:
          {httpGet: {path: /ping, port: 8080}, initialDelaySeconds: 2, timeoutSeconds: 2, failureThreshold: 1}
        livenessProbe: {httpGet: {path: /ping, port: 8080}, initialDelaySeconds: 2, timeoutSeconds: 2}
        securityContext: {readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
