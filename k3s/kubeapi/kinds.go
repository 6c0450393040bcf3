package kubeapi

import (
	"strings"

	"k8s.io/apimachinery/pkg/runtime/schema"
)

// Built-in kinds, as [schema.GroupKind.String] spells them.
const (
	KindPod         = "Pod"
	KindService     = "Service"
	KindJob         = "Job.batch"
	KindDeployment  = "Deployment.apps"
	KindStatefulSet = "StatefulSet.apps"
	KindDaemonSet   = "DaemonSet.apps"
	KindReplicaSet  = "ReplicaSet.apps"
	KindIngress     = "Ingress.networking.k8s.io"
	KindCRD         = "CustomResourceDefinition.apiextensions.k8s.io"
)

// PodOwnerKinds create pods.
var PodOwnerKinds = []string{KindDeployment, KindStatefulSet, KindDaemonSet, KindReplicaSet, KindJob}

// IsCustom reports whether a kind is not one of Kubernetes's own.
func IsCustom(kind schema.GroupVersionKind) bool {
	return strings.Contains(kind.Group, ".") && !strings.HasSuffix(kind.Group, ".k8s.io")
}
