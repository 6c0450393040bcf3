package admin

import (
	"net/url"
	"slices"
)

// toleration is a Pod's toleration of taints.
type toleration struct {
	Key, Operator, Value, Effect string
	TolerationSeconds            int64
}

// defaultToleration is the one that the DefaultTolerationSeconds admission plugin adds to a pod that has none.
var defaultToleration = toleration{
	Key: unreachableTaint.Key, Operator: "Exists", Effect: unreachableTaint.Effect, TolerationSeconds: 300,
}

func (t toleration) tolerates(taint nodeTaint) bool {
	matchesKey := t.Key == "" || t.Key == taint.Key
	matchesEffect := t.Effect == "" || t.Effect == taint.Effect
	matchesValue := t.Operator == "Exists" || t.Value == taint.Value
	return matchesKey && matchesEffect && matchesValue
}

// localVolumeTypes hold nothing that a pod on another node could write to as well.
var localVolumeTypes = []string{"configMap", "downwardAPI", "emptyDir", "hostPath", "image", "projected", "secret"}

func (p pod) name() string { return p.Metadata.Namespace + "/" + p.Metadata.Name }

func (p pod) path() string {
	return "/api/v1/namespaces/" + url.PathEscape(p.Metadata.Namespace) + "/pods/" + url.PathEscape(p.Metadata.Name)
}

func (p pod) isControlledBy(kinds ...string) bool {
	return slices.ContainsFunc(p.Metadata.OwnerReferences, func(o ownerReference) bool {
		return o.Controller && slices.Contains(kinds, o.Kind)
	})
}

func (p pod) tolerates(taint nodeTaint) bool {
	return slices.ContainsFunc(p.Spec.Tolerations, func(t toleration) bool { return t.tolerates(taint) })
}

// isStateful reports whether a second copy of the pod could corrupt data. Unknown volume types count as shared.
func (p pod) isStateful() bool {
	for _, volume := range p.Spec.Volumes {
		for field := range volume {
			if field != "name" && !slices.Contains(localVolumeTypes, field) {
				return true
			}
		}
	}
	return p.isControlledBy("StatefulSet")
}

// failsOver reports whether the pod may be evicted from a lost node before its toleration expires. Only replicas are
// known to be interchangeable: an eviction counts against a Job's backoff limit, and an operator has its own rules.
func (p pod) failsOver() bool {
	hasOwnToleration := slices.ContainsFunc(p.Spec.Tolerations, func(t toleration) bool {
		return t.tolerates(unreachableTaint) && t != defaultToleration
	})
	return p.isControlledBy("ReplicaSet", "ReplicationController") && !p.isStateful() && !hasOwnToleration
}

// isStranded reports whether the pod leaves a lost node only once that is out of service.
func (p pod) isStranded() bool {
	return p.isStateful() && p.isEvictable() && !p.tolerates(outOfServiceTaint)
}
