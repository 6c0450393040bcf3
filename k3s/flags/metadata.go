package flags

import (
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/muster-edge/muster/k3s/upstream"
)

// kubeletOwnLabels are the labels that the kubelet sets by itself. Muster must never remove them.
var kubeletOwnLabels = []string{
	"kubernetes.io/hostname", "kubernetes.io/arch", "kubernetes.io/os", "beta.kubernetes.io/arch",
	"beta.kubernetes.io/os",
}

// kubeletAllowedLabels are the other reserved labels that a kubelet may set, in addition to those under
// kubelet.kubernetes.io and node.kubernetes.io (k8s.io/kubelet/pkg/apis/well_known_labels.go).
var kubeletAllowedLabels = []string{
	"beta.kubernetes.io/instance-type", "topology.kubernetes.io/region", "topology.kubernetes.io/zone",
	"failure-domain.beta.kubernetes.io/region", "failure-domain.beta.kubernetes.io/zone",
}

// IsValidLabel reports whether KEY[=VALUE] has the syntax of a Kubernetes label.
func IsValidLabel(label string) bool {
	key, value, _ := strings.Cut(label, "=")
	return len(validation.IsQualifiedName(key))+len(validation.IsValidLabelValue(value)) == 0
}

// KubeletMaySet reports whether the NodeRestriction admission plugin lets a kubelet set the label with this key.
func KubeletMaySet(key string) bool {
	reserved := inDomain(key, "kubernetes.io") || inDomain(key, "k8s.io")
	inOpenDomain := inDomain(key, "kubelet.kubernetes.io") || inDomain(key, "node.kubernetes.io")
	return !reserved || inOpenDomain || slices.Contains(slices.Concat(kubeletOwnLabels, kubeletAllowedLabels), key)
}

func inDomain(key, domain string) bool {
	prefix, _, prefixed := strings.Cut(key, "/")
	return prefixed && (prefix == domain || strings.HasSuffix(prefix, "."+domain))
}

// IsManagedLabel reports whether Muster can keep KEY[=VALUE] up to date on a running node.
func IsManagedLabel(label string) bool {
	key, _, _ := strings.Cut(label, "=")
	return IsValidLabel(label) && KubeletMaySet(key) && !slices.Contains(kubeletOwnLabels, key)
}

// IsAutomaticLabel reports whether the kubelet or K3s sets the label with this key by itself.
func IsAutomaticLabel(key string) bool {
	return slices.Contains(kubeletOwnLabels, key) || slices.Contains(upstream.NodeLabels, key)
}

// Taint is a taint of a Node.
type Taint struct{ Key, Value, Effect string }

// String returns the taint as KEY[=VALUE]:EFFECT.
func (t Taint) String() string {
	return strings.TrimSuffix(t.Key+"="+t.Value, "=") + ":" + t.Effect
}

// parseTaint parses KEY[=VALUE]:EFFECT. It returns false for an invalid taint, and for those by which Kubernetes
// itself tracks a node's state.
func parseTaint(text string) (Taint, bool) {
	label, effect, _ := strings.Cut(text, ":")
	key, value, _ := strings.Cut(label, "=")
	valid := IsValidLabel(label) && slices.Contains([]string{"NoSchedule", "PreferNoSchedule", "NoExecute"}, effect)
	reserved := inDomain(key, "node.kubernetes.io") || inDomain(key, "node.cloudprovider.kubernetes.io")
	return Taint{key, value, effect}, valid && !reserved
}

// ParseTaints returns the taints in a comma-separated list that Muster manages. Of several with the same key and
// effect, it keeps the last. The result is sorted.
func ParseTaints(list string) (taints []Taint) {
	for text := range strings.SplitSeq(list, ",") {
		if taint, ok := parseTaint(text); ok {
			taints = append(slices.DeleteFunc(taints, taint.Replaces), taint)
		}
	}
	slices.SortFunc(taints, func(a, b Taint) int { return strings.Compare(a.String(), b.String()) })
	return taints
}

// Replaces reports whether two taints have the same key and effect, so that a Node can have only one of them.
func (t Taint) Replaces(other Taint) bool { return t.Key == other.Key && t.Effect == other.Effect }

// FormatTaints is the inverse of [ParseTaints].
func FormatTaints(taints []Taint) string {
	var texts []string
	for _, taint := range taints {
		texts = append(texts, taint.String())
	}
	return strings.Join(texts, ",")
}

// kubeletValues returns the values that flags pass to one of the kubelet's own flags.
func kubeletValues(all []Flag, name string) (values []string) {
	for _, arg := range Values(all, "kubelet-arg") {
		if key, list, _ := strings.Cut(strings.TrimLeft(arg, "-"), "="); strings.TrimSuffix(key, "+") == name {
			values = append(values, strings.Split(list, ",")...)
		}
	}
	return values
}

// Labels returns all labels that flags give a node, as KEY[=VALUE]. K3s does not split --node-label at commas; see
// package upstream.
func Labels(all []Flag) []string {
	return append(kubeletValues(all, "node-labels"), Values(all, "node-label")...)
}

// ManagedLabels returns those of [Labels] that Muster keeps up to date on a running node.
func ManagedLabels(all []Flag) map[string]string {
	labels := map[string]string{}
	for _, label := range Labels(all) {
		if key, value, _ := strings.Cut(label, "="); IsManagedLabel(label) {
			labels[key] = value
		}
	}
	return labels
}

// ManagedTaints returns the taints that Muster keeps up to date on a running node.
func ManagedTaints(all []Flag) []Taint {
	return ParseTaints(strings.Join(append(Values(all, "node-taint"), kubeletValues(all, "register-with-taints")...), ","))
}

// StartupArgs returns the words of args that take effect only when K3s starts, which are all but the managed labels and
// taints. An invalid label or taint remains, so that K3s restarts and reports it now rather than after the next reboot.
func StartupArgs(args []string) (rest []string) {
	words, err := SplitArgs(args)
	if err != nil {
		return args
	}
	for len(words) > 0 {
		n := 1
		if name, isFlag := strings.CutPrefix(words[0], "-"); isFlag && takesValue(strings.TrimPrefix(name, "-")) {
			n = min(2, len(words))
		}
		if parsed, _ := Parse(words[:n]); len(parsed) != 1 || !parsed[0].isManaged() {
			rest = append(rest, words[:n]...)
		}
		words = words[n:]
	}
	return rest
}

func (f Flag) isManaged() bool {
	if f.Name == "node-taint" {
		_, ok := parseTaint(f.Value)
		return ok
	}
	return f.Name == "node-label" && IsManagedLabel(f.Value)
}
