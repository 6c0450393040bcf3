package config

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/muster-edge/muster/config/tree"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/internal/waitfor"
	"github.com/muster-edge/muster/roles/rollout"
)

// These limits keep upgrade.wait_for within one ledger record, even if JSON escapes every byte of its conditions.
const (
	maxGates           = 8
	maxGateValueLength = 253 // bytes
)

const allNamespaces = "*"

var (
	requiredGateKeys = []string{"apiVersion", "kind", "for"}
	// gatePathSegment matches the values that become part of a URL.
	gatePathSegment = regexp.MustCompile(`^[A-Za-z0-9][\w.:-]*$`)
	gateAPIVersion  = regexp.MustCompile(`^([a-z0-9][a-z0-9.-]*/)?v[0-9][a-z0-9]*$`)
	// clusterScopedKinds need no namespace. Only the cluster knows the scope of every kind, so the others take "*".
	clusterScopedKinds = []string{"v1 Node", "v1 Namespace", "v1 PersistentVolume"}
)

func (d *decoder) decodeGates(key string, n *tree.Node) (all rollout.Gates) {
	if n.Kind != tree.List || len(n.Items) > maxGates {
		d.Errorf(n.Origin, key, "must be a list of at most %d gates", maxGates)
		return nil
	}
	for i, item := range n.Items {
		path := fmt.Sprintf("%s[%d]", key, i)
		var g rollout.Gate
		fields := map[string]*string{
			"apiVersion": &g.APIVersion, "kind": &g.Kind, "namespace": &g.Namespace, "name": &g.Name, "selector": &g.Selector,
			"for": &g.For,
		}
		for _, e := range item.Entries {
			below := path + "." + tree.SafeKey(e.Key)
			field := &Field{check: func(text string) string { return checkGateValue(e.Key, text) }}
			if fields[e.Key] == nil {
				d.Errorf(e.Origin, below, "unknown key; the keys are %s", strings.Join(sortedKeys(fields), ", "))
			} else if d.expectString(below, e.Value) && d.validateString(below, field, e.Value) {
				*fields[e.Key] = e.Value.Text
			}
		}
		if slices.ContainsFunc(requiredGateKeys, func(name string) bool { return item.Get(name) == nil }) {
			d.Errorf(item.Origin, path, "must be a map with the keys %s", strings.Join(requiredGateKeys, ", "))
		} else if g.Name != "" && g.Selector != "" {
			d.Errorf(item.Origin, path, "must have a name or a selector, not both")
		} else if item.Get("namespace") == nil && !slices.Contains(clusterScopedKinds, g.APIVersion+" "+g.Kind) {
			d.Errorf(item.Origin, path, `needs a namespace, or any tenant's object could block reboots; write `+
				`namespace: "*" for all namespaces, or for a cluster-scoped kind`)
		}
		if g.Namespace == allNamespaces {
			g.Namespace = ""
		}
		all = append(all, g)
	}
	return all
}

// checkGateValue returns what is wrong with the value of a gate's key, or "".
func checkGateValue(key, text string) string {
	switch {
	case len(text) > maxGateValueLength || text != sanitize.Line(text):
		return fmt.Sprintf("must be one line of at most %d bytes", maxGateValueLength)
	case key == "for":
		if _, err := waitfor.Parse(text); err != nil {
			return err.Error()
		}
	case key == "selector":
		if _, err := labels.Parse(text); err != nil {
			return "must be a label selector, such as app=db"
		}
	case key == "apiVersion":
		if !gateAPIVersion.MatchString(text) {
			return "must be an API version, such as v1 or longhorn.io/v1beta2"
		}
	case key == "kind" && strings.EqualFold(text, "Secret"):
		return "must not be Secret, because every node and viewer sees the value that a gate waits for"
	case key == "namespace" && text == allNamespaces:
	case !gatePathSegment.MatchString(text):
		return "must be a name as in Kubernetes"
	}
	return ""
}
