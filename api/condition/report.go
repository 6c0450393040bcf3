package condition

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Report is a condition as the API shows it.
type Report struct {
	Condition

	// Hostname is the name of the node in Node.
	Hostname string   `json:"hostname,omitempty"`
	Severity Severity `json:"severity"`
	Message  string   `json:"message"`
	Remedy
	// URL is [Type.URL], for scripts. A client that displays a link computes it from the type instead, so that a node
	// cannot choose its target.
	URL string `json:"url,omitempty"`
}

// Title returns "Type/Reason", or only the type if the reason adds nothing.
func (r Report) Title() string {
	if string(r.Type) == r.Name() {
		return string(r.Type)
	}
	return string(r.Type) + "/" + string(r.Code)
}

// Text returns the message and the remedy.
func (r Report) Text() string { return strings.TrimSpace(r.Message + " " + r.Remedy.Text) }

// String returns the text, after the name of the node if the condition is about another one.
func (r Report) String() string {
	if r.Hostname == "" {
		return r.Text()
	}
	return r.Hostname + ": " + r.Text()
}

// Names returns the hostname of the node with an ID. A nil Names shows IDs.
type Names func(id string) string

func (names Names) of(id string) string {
	if names == nil || id == "" {
		return id
	}
	return names(id)
}

// Report renders the condition. The zero condition gives the zero report.
func (c Condition) Report(names Names) Report {
	if c.IsZero() {
		return Report{}
	}
	c.Type = c.resolveType()
	r := Report{Condition: c, Hostname: names.of(c.Node), Severity: c.severity(), URL: c.Type.URL()}
	switch d, known := definitions[c.Code]; {
	case known:
		r.Message, r.Remedy = c.expand(d.Message, names), c.expandRemedy(d.Remedy, names)
	case c.Code == "" && c.Template == c.ownTemplate:
		r.Message = c.expand(c.Template, names)
	case c.Code == "":
		r.Message = quote(c.expand(c.Template, names))
	default:
		r.Message = string(c.Code)
		for _, name := range slices.Sorted(maps.Keys(c.Args)) {
			r.Message += fmt.Sprintf(" %s=%q", name, c.Args[name])
		}
	}
	return r
}

// Clause returns the condition's message without its final full stop, for use in another message.
func (c Condition) Clause() string { return strings.TrimSuffix(c.Report(nil).Message, ".") }

// quote makes a peer's message one printable line in quotation marks. It replaces backticks, which would present a
// command, and limits the length, which a template can multiply by repeating a placeholder.
func quote(message string) string {
	return fmt.Sprintf("%.1000q", strings.ReplaceAll(message, "`", "'"))
}

func (c Condition) expand(template string, names Names) string {
	return placeholder.ReplaceAllStringFunc(template, func(text string) string {
		match := placeholder.FindStringSubmatch(text)
		holdsNodes, value := match[1] != "", c.Args[match[2]]
		if !holdsNodes {
			return value
		}
		nodes := strings.Split(value, listSeparator)
		for i, id := range nodes {
			nodes[i] = names.of(id)
		}
		return strings.Join(nodes, listSeparator)
	})
}

// Reports are rendered conditions.
type Reports []Report

// RootCauses renders the conditions without duplicates and without those that another one hides. Errors come
// first, then pending conditions, then warnings. The result is never nil, so that it encodes as a JSON array.
func (l List) RootCauses(names Names) Reports {
	reports := Reports{}
	for _, severity := range []Severity{Error, Pending, Warning} {
		for i, c := range l {
			if c.IsZero() || c.severity() != severity {
				continue
			}
			duplicate := slices.ContainsFunc(l[:i], c.Equal)
			if !duplicate && !slices.ContainsFunc(l, c.IsHiddenBy) {
				reports = append(reports, c.Report(names))
			}
		}
	}
	return reports
}

// Explain renders a list that explains one thing: a condition, followed by its causes. Unlike [List.RootCauses], it keeps
// the order and drops nothing. The result is never nil.
func (l List) Explain(names Names) Reports {
	reports := Reports{}
	for _, c := range l {
		reports = append(reports, c.Report(names))
	}
	return reports
}

// Paragraph returns all messages, followed by all remedies.
func (rs Reports) Paragraph() string {
	var messages, remedies []string
	for _, r := range rs {
		if r.Remedy.Text != "" {
			remedies = append(remedies, r.Remedy.Text)
		}
		r.Remedy = Remedy{}
		messages = append(messages, r.String())
	}
	return strings.Join(append(messages, remedies...), " ")
}

// Find returns the first report with this code.
func (rs Reports) Find(code Code) (Report, bool) {
	for _, r := range rs {
		if r.Code == code {
			return r, true
		}
	}
	return Report{}, false
}

// Has reports whether there is a report with this code.
func (rs Reports) Has(code Code) bool {
	_, found := rs.Find(code)
	return found
}

// WithSeverity returns the reports that have one of these severities.
func (rs Reports) WithSeverity(severities ...Severity) Reports {
	return slices.DeleteFunc(slices.Clone(rs), func(r Report) bool { return !slices.Contains(severities, r.Severity) })
}

// BySeverity returns the errors, then the pending conditions, then the warnings.
func (rs Reports) BySeverity() Reports {
	return slices.Concat(rs.WithSeverity(Error), rs.WithSeverity(Pending), rs.WithSeverity(Warning))
}

// Blocking returns the errors and the pending conditions: what the node is waiting for.
func (rs Reports) Blocking() Reports { return rs.WithSeverity(Error, Pending) }

// Strings returns each report as one line of text.
func (rs Reports) Strings() []string {
	var lines []string
	for _, r := range rs {
		lines = append(lines, r.String())
	}
	return lines
}
