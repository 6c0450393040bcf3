# The part of K3s's manifests/ccm.yaml that the fake's cloud controller needs.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: k3s-cloud-controller-manager}
rules:
- {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, create, update]}
- {apiGroups: [""], resources: [nodes], verbs: ["*"]}
- {apiGroups: [""], resources: [nodes/status, services/status], verbs: [patch]}
- {apiGroups: [""], resources: [services, pods], verbs: [get, list, watch]}
- {apiGroups: [""], resources: [serviceaccounts], verbs: [create]}
- {apiGroups: [apps], resources: [daemonsets], verbs: ["*"]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: k3s-cloud-controller-manager}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: k3s-cloud-controller-manager}
subjects: [{apiGroup: rbac.authorization.k8s.io, kind: User, name: k3s-cloud-controller-manager}]
