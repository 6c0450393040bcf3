package rollout

import (
	"cmp"
	"strings"
)

// Gate is an entry of upgrade.wait_for: a condition that Kubernetes objects must meet before a planned reboot.
type Gate struct {
	APIVersion string `json:"api_version"`
	Kind       string `json:"kind"`
	// Namespace is empty for all namespaces. At most one of Name and Selector is set.
	Namespace string `json:"namespace,omitempty"`
	Name      string `json:"name,omitempty"`
	Selector  string `json:"selector,omitempty"`
	// For is the condition, in the syntax of package waitfor.
	For string `json:"for"`
}

// Objects describes the objects that the gate selects, such as "Pod shop/* (app=db)".
func (g Gate) Objects() string {
	text := g.Kind + " " + strings.TrimPrefix(g.Namespace+"/"+cmp.Or(g.Name, "*"), "/")
	if g.Selector != "" {
		text += " (" + g.Selector + ")"
	}
	return text
}

// Gates is upgrade.wait_for.
type Gates []Gate

// Strings describes each gate completely.
func (gates Gates) Strings() []string {
	all := []string{}
	for _, g := range gates {
		all = append(all, g.APIVersion+" "+g.Objects()+" "+g.For)
	}
	return all
}

func (gates Gates) String() string { return strings.Join(gates.Strings(), "; ") }
