// Package condition defines everything that can be wrong or pending on a node or in a site.
//
// Controllers and planners return a [Condition], in one of two forms. An inline condition has its message where it is
// raised; see [Type.Pending]. A condition has a [Code] and a [Definition] instead if it is an error, has a remedy or a
// cause, is raised in several places, is meant to be stored, or if other code reads it. Only a definition makes an error
// or a remedy, so a peer can write neither.
//
// [List.RootCauses] applies the definitions for the API: it drops conditions that only repeat others, and
// renders the rest.
//
// As in Kubernetes, users see a type and a reason. The [Type] is one of a short, stable list. The reason is the code,
// and is not promised to alerts and scripts. Muster's own code and tests branch on codes, never on messages. Before you
// rename a code, check whether another version reads it from a fact, the ledger, the disk or the log.
//
// The package is pure, so that planners can use it.
package condition

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"
)

// Code is the detailed reason of a condition, for example "EtcdFull".
type Code string

// Condition is one occurrence of a code or of an inline message. The zero value is no condition.
type Condition struct {
	// Type counts only if Code is empty or unknown to this version. Only the type of a [Report] has been validated.
	Type Type `json:"type,omitempty"`
	Code Code `json:"reason"`
	// Template is the message of an inline condition, with its placeholders. Such a condition has no Code, and is a
	// warning unless IsPending is set.
	Template  string `json:"template,omitempty"`
	IsPending bool   `json:"pending,omitempty"`
	// Node is the ID of the node that the condition is about. It is empty for the reporting node and for the site.
	Node string `json:"node,omitempty"`
	// Args are the values of the placeholders in the message and remedy.
	Args map[string]string `json:"args,omitempty"`

	// ownTemplate equals Template if this process wrote it. No decoder can set it, so a peer's text is always quoted.
	ownTemplate string
}

// New returns a condition with this code. The arguments alternate between a placeholder's name and its value, as in
// log/slog. A duration is rounded for display, and a []string is joined with commas. The tests in e2e/repo check each
// call against the definition.
func (code Code) New(args ...any) Condition {
	return Condition{Type: definitions[code].Type, Code: code}.withArgs(args)
}

// Pending returns an inline condition that is [Pending]. The message is a literal like [Definition.Message], and the
// arguments are those of [Code.New]. Whatever varies must be an argument, because the message is the [Kind].
func (t Type) Pending(message string, args ...any) Condition {
	return Condition{Type: t, Template: message, IsPending: true, ownTemplate: message}.withArgs(args)
}

// Warning is like [Type.Pending], for a [Warning].
func (t Type) Warning(message string, args ...any) Condition {
	return Condition{Type: t, Template: message, ownTemplate: message}.withArgs(args)
}

func (c Condition) withArgs(args []any) Condition {
	for pair := range slices.Chunk(args, 2) {
		if c.Args == nil {
			c.Args = map[string]string{}
		}
		c.Args[fmt.Sprint(pair[0])] = formatArg(pair[len(pair)-1])
	}
	return c
}

// IDs converts node IDs to the value of a node placeholder.
func IDs[ID ~string](ids []ID) []string {
	all := make([]string, len(ids))
	for i, id := range ids {
		all[i] = string(id)
	}
	return all
}

const listSeparator = ", "

func formatArg(value any) string {
	switch value := value.(type) {
	case time.Duration:
		return FormatDuration(value)
	case []string:
		return strings.Join(value, listSeparator)
	}
	return fmt.Sprint(value)
}

// FormatDuration returns "250ms", "4m10s" or "15m".
func FormatDuration(d time.Duration) string {
	if d.Abs() < time.Second {
		return d.Truncate(time.Millisecond).String()
	}
	return FormatExactDuration(d.Truncate(time.Second))
}

// FormatExactDuration formats a duration without trailing zero units: "2.5s", or "15m" instead of "15m0s".
func FormatExactDuration(d time.Duration) string {
	text := d.String()
	if strings.HasSuffix(text, "m0s") {
		text = strings.TrimSuffix(text, "0s")
	}
	if strings.HasSuffix(text, "h0m") {
		text = strings.TrimSuffix(text, "0m")
	}
	return text
}

var formattedDuration = regexp.MustCompile(` (?:\d+(?:h|ms|m|s))+\b`)

// WithoutDurations removes the results of [FormatDuration] from a line of progress, so that the line is not printed
// again only because time has passed.
func WithoutDurations(line string) string { return formattedDuration.ReplaceAllString(line, "") }

// First returns the first condition that is not zero, like [cmp.Or].
func First(conditions ...Condition) Condition {
	for _, c := range conditions {
		if !c.IsZero() {
			return c
		}
	}
	return Condition{}
}

// About returns the condition as one about the node with this ID.
func (c Condition) About(node string) Condition {
	if !c.IsZero() {
		c.Node = node
	}
	return c
}

// IsZero reports whether there is no condition.
func (c Condition) IsZero() bool { return c.Kind() == Kind{} }

// Kind identifies a condition regardless of its node and arguments. Compare kinds, because inline conditions have no code.
type Kind struct {
	code     Code
	template string
}

// Kind returns the condition's kind.
func (c Condition) Kind() Kind { return Kind{c.Code, c.Template} }

// Name returns one word for a table or a log: the code, or the type of an inline condition.
func (c Condition) Name() string { return cmp.Or(string(c.Code), string(c.Type)) }

// Equal reports whether both have the same kind, node and arguments.
func (c Condition) Equal(other Condition) bool {
	return c.Kind() == other.Kind() && c.Node == other.Node && maps.Equal(c.Args, other.Args)
}

// List returns a list of this condition, or nil if there is none.
func (c Condition) List() List {
	if c.IsZero() {
		return nil
	}
	return List{c}
}

// String returns the message and the remedy, for logs, events and errors. Nodes appear as their IDs.
func (c Condition) String() string { return c.Report(nil).Text() }

// Limits of [Condition.Bounded].
const (
	maxArgs    = 8
	maxTypeLen = 32 // bytes
	maxNameLen = 64 // bytes of a code, a node ID or the name of an argument
)

// Bounded returns a copy whose template and argument values have at most limit bytes in total. Use it for conditions that
// come from a peer, or go into facts or the ledger. The template gets up to half. Short values are kept whole, so that a
// long error does not displace a name.
func (c Condition) Bounded(limit int) Condition {
	if c.IsZero() {
		return Condition{}
	}
	bounded := Condition{
		Type: truncate(c.Type, maxTypeLen), Code: truncate(c.Code, maxNameLen), Node: truncate(c.Node, maxNameLen),
	}
	if c.Code == "" {
		bounded.Template = truncate(c.Template, (limit+1)/2)
		bounded.IsPending = c.IsPending
		bounded.ownTemplate = c.ownTemplate
		limit -= len(bounded.Template)
	}
	names := slices.Sorted(maps.Keys(c.Args))
	names = names[:min(len(names), maxArgs)]
	slices.SortStableFunc(names, func(a, b string) int { return len(c.Args[a]) - len(c.Args[b]) })
	for i, name := range names {
		if bounded.Args == nil {
			bounded.Args = map[string]string{}
		}
		value := truncate(c.Args[name], limit/(len(names)-i))
		bounded.Args[truncate(name, maxNameLen)] = value
		limit -= len(value)
	}
	return bounded
}

func truncate[S ~string](s S, limit int) S {
	return S(strings.ToValidUTF8(string(s[:min(len(s), limit)]), ""))
}

// List is a set of conditions in the order in which they were found.
type List []Condition

// Has reports whether the list has a condition with this code.
func (l List) Has(code Code) bool { return slices.Contains(l.Codes(), code) }

// Codes returns the code of each condition.
func (l List) Codes() []Code {
	var codes []Code
	for _, c := range l {
		codes = append(codes, c.Code)
	}
	return codes
}
