package condition

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
)

// Severity is the importance of a condition.
type Severity string

const (
	// Error means that the node or the site is not working.
	Error Severity = "error"
	// Warning means that the node works, but it or the site needs attention.
	Warning Severity = "warning"
	// Pending means that an operation is in progress or waits for something that is expected to happen.
	Pending Severity = "pending"
)

// Definition is the meaning of a code.
//
// Message and Remedy are full sentences with placeholders. "{name}" is replaced by the argument of that name. "{@name}"
// holds node IDs, and is replaced by their hostnames. Neither names the node that the condition is about, because
// the same condition is shown on that node and on others.
type Definition struct {
	Code     Code
	Type     Type
	Severity Severity
	Message  string
	// Remedy is the next step for the user. It is empty if none is needed, or if the code does not establish the cause.
	Remedy Remedy
	// SiteWide marks a condition of the site. As a cause, it explains conditions about any node.
	SiteWide bool
	// NodeLocal marks an error that affects only the node that it is about. Other nodes report it as a warning, so that
	// a worker cannot make the coordinator unhealthy with its configuration or its facts.
	NodeLocal bool
	// NeedsLink marks a conclusion from the silence of the network. A node whose own link is down does not report it.
	NeedsLink bool
	// Permanent marks a fault that waiting does not end. It keeps its severity and remedy during a planned change.
	Permanent bool
}

var (
	definitions = map[Code]Definition{}
	placeholder = regexp.MustCompile(`\{(@?)([a-z_0-9]+)\}`)
)

// Commands of many remedies.
var (
	recoverSite   = OnNode.Run("muster site recover").at(chosenNode)
	removeNode    = OnSite.Run("muster node remove {@node}")
	resumeRollout = OnSite.Run("muster rollout resume")
	startRollout  = OnSite.Run("muster rollout start")
	undoRollout   = OnSite.Run("muster rollout undo")
	applyConfig   = OnSite.Run("muster config apply")
	showUnitLog   = InShell.Run("journalctl -u {unit}")
)

// define registers a code. It is only called to initialise package variables.
func define(d Definition) Code {
	if _, exists := definitions[d.Code]; exists {
		panic("condition " + d.Code + " is defined twice")
	}
	definitions[d.Code] = d
	return d.Code
}

// Definitions returns all definitions, sorted by code.
func Definitions() []Definition {
	return slices.SortedFunc(maps.Values(definitions), func(a, b Definition) int { return cmp.Compare(a.Code, b.Code) })
}

// Severity returns the code's severity. A code that only a newer version knows is a warning.
func (code Code) Severity() Severity { return cmp.Or(definitions[code].Severity, Warning) }

// severity returns the severity on the reporting node.
func (c Condition) severity() Severity {
	switch {
	case c.Code == "" && c.IsPending:
		return Pending
	case c.Node != "" && definitions[c.Code].NodeLocal:
		return Warning
	}
	return c.Code.Severity()
}

// IsDefined reports whether this version knows the code.
func (code Code) IsDefined() bool {
	_, defined := definitions[code]
	return defined
}

// IsPermanent reports whether the code is [Definition.Permanent].
func (code Code) IsPermanent() bool { return definitions[code].Permanent }

// IsSiteWide reports whether the code is about the site, and not about one node.
func (code Code) IsSiteWide() bool { return definitions[code].SiteWide }

// ArgNames returns the sorted names of the placeholders in the message and the remedy.
func (d Definition) ArgNames() []string {
	var names []string
	for _, match := range placeholder.FindAllStringSubmatch(d.Message+d.Remedy.Text, -1) {
		names = append(names, match[2])
	}
	slices.Sort(names)
	return slices.Compact(names)
}
