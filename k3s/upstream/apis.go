package upstream

// ServedKinds holds the kinds that a K3s cluster with its default add-ons serves, by API version.
//
// Source: api/discovery in Kubernetes v1.36.3, without the alpha and beta versions, which are disabled; the chart
// traefik-crd 39.0.7 in k3s-io/k3s-charts, without Traefik Hub; K3s's own CRDs and metrics-server, undated.
//
// Test: ServedKindsAreServed.
var ServedKinds = map[string][]string{
	"v1": {
		"Binding", "ComponentStatus", "ConfigMap", "Endpoints", "Event", "LimitRange", "Namespace", "Node",
		"PersistentVolume", "PersistentVolumeClaim", "Pod", "PodTemplate", "ReplicationController", "ResourceQuota",
		"Secret", "Service", "ServiceAccount",
	},
	"admissionregistration.k8s.io/v1": {
		"MutatingAdmissionPolicy", "MutatingAdmissionPolicyBinding", "MutatingWebhookConfiguration",
		"ValidatingAdmissionPolicy", "ValidatingAdmissionPolicyBinding", "ValidatingWebhookConfiguration",
	},
	"apiextensions.k8s.io/v1":   {"CustomResourceDefinition"},
	"apiregistration.k8s.io/v1": {"APIService"},
	"apps/v1":                   {"ControllerRevision", "DaemonSet", "Deployment", "ReplicaSet", "StatefulSet"},
	"authentication.k8s.io/v1":  {"SelfSubjectReview", "TokenReview"},
	"authorization.k8s.io/v1": {
		"LocalSubjectAccessReview", "SelfSubjectAccessReview", "SelfSubjectRulesReview", "SubjectAccessReview",
	},
	"autoscaling/v1":                  {"HorizontalPodAutoscaler"},
	"autoscaling/v2":                  {"HorizontalPodAutoscaler"},
	"batch/v1":                        {"CronJob", "Job"},
	"certificates.k8s.io/v1":          {"CertificateSigningRequest"},
	"coordination.k8s.io/v1":          {"Lease"},
	"discovery.k8s.io/v1":             {"EndpointSlice"},
	"events.k8s.io/v1":                {"Event"},
	"flowcontrol.apiserver.k8s.io/v1": {"FlowSchema", "PriorityLevelConfiguration"},
	"networking.k8s.io/v1":            {"IPAddress", "Ingress", "IngressClass", "NetworkPolicy", "ServiceCIDR"},
	"node.k8s.io/v1":                  {"RuntimeClass"},
	"policy/v1":                       {"PodDisruptionBudget"},
	"rbac.authorization.k8s.io/v1":    {"ClusterRole", "ClusterRoleBinding", "Role", "RoleBinding"},
	"resource.k8s.io/v1":              {"DeviceClass", "ResourceClaim", "ResourceClaimTemplate", "ResourceSlice"},
	"scheduling.k8s.io/v1":            {"PriorityClass"},
	"storage.k8s.io/v1": {
		"CSIDriver", "CSINode", "CSIStorageCapacity", "StorageClass", "VolumeAttachment", "VolumeAttributesClass",
	},

	"gateway.networking.k8s.io/v1":      {"BackendTLSPolicy", "GRPCRoute", "Gateway", "GatewayClass", "HTTPRoute"},
	"gateway.networking.k8s.io/v1beta1": {"Gateway", "GatewayClass", "HTTPRoute", "ReferenceGrant"},
	"helm.cattle.io/v1":                 {"HelmChart", "HelmChartConfig"},
	"k3s.cattle.io/v1":                  {"Addon", "ETCDSnapshotFile"},
	"metrics.k8s.io/v1beta1":            {"NodeMetrics", "PodMetrics"},
	"traefik.io/v1alpha1": {
		"IngressRoute", "IngressRouteTCP", "IngressRouteUDP", "Middleware", "MiddlewareTCP", "ServersTransport",
		"ServersTransportTCP", "TLSOption", "TLSStore", "TraefikService",
	},
}
