# A template for policies.go, which depends on the order of the documents.
#
# K3s exits if flannel cannot write to its Node, so this policy denies what is known to be harmful and allows the rest.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: muster-agent-identity}
spec:
  failurePolicy: Fail # otherwise a request could pass by exceeding the cost limit
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [nodes, nodes/status]}]
  matchConditions:
  - {name: shared-identity, expression: 'request.userInfo.username == "{{.ControllerUser}}"'}
  variables:
  - {name: annotations, expression: 'object.metadata.?annotations.orValue({})'}
  - {name: oldAnnotations, expression: 'oldObject.metadata.?annotations.orValue({})'}
  - {name: conditions, expression: 'object.status.?conditions.orValue([])'}
  - {name: oldConditions, expression: 'oldObject.status.?conditions.orValue([])'}
  - {name: nodeIPs, expression: 'variables.oldAnnotations[?"k3s.io/internal-ip"].orValue("").split(",")'}
  validations:
  # An owner that does not exist makes the garbage collector delete the Node, and K3s then removes its etcd member.
  - message: K3s's agents may not change the labels, owners or finalizers of a Node
    expression: >-
      object.metadata.?labels == oldObject.metadata.?labels &&
      object.metadata.?ownerReferences == oldObject.metadata.?ownerReferences &&
      object.metadata.?finalizers == oldObject.metadata.?finalizers
  # K3s sets flannel's "-overwrite" annotations as the kubelet.
  - message: K3s's agents may not change the annotations of Kubernetes, K3s or Muster
    expression: >-
      [variables.annotations, variables.oldAnnotations].all(annotations, annotations.all(key,
        variables.annotations[?key] == variables.oldAnnotations[?key] ||
        !key.matches(r"^muster/|(^|\.)(kubernetes|k3s|k3s\.cattle)\.io/|^flannel\..*-overwrite$")))
  # The other conditions taint the Node while they are true.
  - message: K3s's agents may not change the readiness of a Node
    expression: >-
      variables.conditions.filter(c, c.type == "Ready") == variables.oldConditions.filter(c, c.type == "Ready") &&
      variables.conditions.all(c, c.status != "True" || c in variables.oldConditions ||
        !(c.type in ["DiskPressure", "MemoryPressure", "PIDPressure", "NetworkUnavailable"]))
  - message: K3s's agents may not change what the kubelet reports
    expression: >-
      object.status.?addresses == oldObject.status.?addresses &&
      object.status.?daemonEndpoints == oldObject.status.?daemonEndpoints &&
      object.status.?allocatable == oldObject.status.?allocatable &&
      object.status.?nodeInfo == oldObject.status.?nodeInfo
  # Off the mesh, flannel may choose another address of the NIC, so the rule holds only once it has chosen the Node's.
  - message: K3s's agents may not move flannel's endpoint away from the address of the Node
    expression: >-
      ["flannel.alpha.coreos.com/public-ip", "flannel.alpha.coreos.com/public-ipv6"].all(key,
        !(variables.oldAnnotations[?key].orValue("none") in variables.nodeIPs) ||
        (key in variables.annotations && variables.annotations[?key] in
          [variables.oldAnnotations[?key], variables.oldAnnotations[?(key + "-overwrite")]]))
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: muster-agent-identity}
spec: {policyName: muster-agent-identity, validationActions: [Deny]}
---
# This changes the pods, because K3s would undo a change to their Job. It lists the masters' taints, because a pod that
# tolerated every taint could be scheduled to a master that is down.
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicy
metadata: {name: muster-helm-jobs}
spec:
  failurePolicy: Fail
  reinvocationPolicy: Never
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}]
    objectSelector: {matchExpressions: [{key: batch.kubernetes.io/job-name, operator: Exists}]}
  matchConditions:
  - name: helm-job
    expression: 'object.metadata.labels["batch.kubernetes.io/job-name"].matches("{{.HelmJobPattern}}")'
  mutations:
  - patchType: JSONPatch
    jsonPatch:
      expression: >-
        (has(object.spec.nodeSelector) ? [] : [JSONPatch{op: "add", path: "/spec/nodeSelector", value: {}}]) +
        [JSONPatch{op: "add", path: "/spec/nodeSelector/" + jsonpatch.escapeKey("{{.ControlPlaneLabel}}"),
          value: "true"}]
  - patchType: JSONPatch
    jsonPatch:
      expression: >-
        (has(object.spec.tolerations) ? [] : [JSONPatch{op: "add", path: "/spec/tolerations", value: []}]) +
        [{{range $i, $taint := .Taints}}{{if $i}}, {{end}}{{printf "%q" $taint.Key}}{{end}}].map(key,
          JSONPatch{op: "add", path: "/spec/tolerations/-", value: {"key": string(key), "operator": "Exists"}})
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicyBinding
metadata: {name: muster-helm-jobs}
spec: {policyName: muster-helm-jobs}
---
# ServiceLB turns a LoadBalancer's ports into host ports, on every address of every node. Its pods are in kube-system, so
# Pod Security does not stop them.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: muster-reserved-ports}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [services]}]
    namespaceSelector:
      matchExpressions:
      - {key: kubernetes.io/metadata.name, operator: NotIn, values: [kube-system]}
      - {key: pod-security.kubernetes.io/enforce, operator: NotIn, values: [privileged]}
  matchConditions:
  - {name: load-balancer, expression: 'object.spec.type == "LoadBalancer"'}
  - {name: not-admin, expression: '!authorizer.group("").resource("nodes").check("patch").allowed()'}
  variables:
  - {name: oldPorts, expression: 'oldObject != null && oldObject.spec.type == "LoadBalancer" ? oldObject.spec.ports : []'}
  # The system ports but HTTP's; etcd; Muster, mDNS and WireGuard; and K3s, the kubelet and containerd.
  - name: reserved
    expression: >-
      object.spec.ports.filter(p, !(p in variables.oldPorts)).map(p, p.port).filter(port,
        (port < 1024 && !(port in [80, 443])) || (port >= 2379 && port <= 2383) ||
        port in [4847, 4848, 4852, 5353, 51820, {{.VPNPort}}] ||
        port in [5001, 6443, 6444, 8472, 10010] || (port >= 10248 && port <= 10259))
  validations:
  - expression: size(variables.reserved) == 0
    messageExpression: >-
      "port " + string(variables.reserved[0]) + " is reserved for the nodes; use another port, or ask an admin to " +
      "create this Service or to label its namespace pod-security.kubernetes.io/enforce=privileged"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: muster-reserved-ports}
spec: {policyName: muster-reserved-ports, validationActions: [Deny]}
