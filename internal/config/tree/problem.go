package tree

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"unicode"

	"github.com/muster-edge/muster/internal/sanitize"
)

// MaxLines is how many lines an InvalidError prints. An operator at a serial console reads the first and fixes it;
// a screenful of consequences hides the cause.
const MaxLines = 4

// MaxProblems bounds what is kept of a hopeless file.
const MaxProblems = 100

// Origin says where a value was written. The zero Origin means the built-in default.
type Origin struct {
	File   string `json:"file,omitempty"`
	Line   int    `json:"line,omitempty"`   // from 1; 0 when only the file is known
	Column int    `json:"column,omitempty"` // from 1; 0 when only the line is known
}

// IsDefault reports whether nobody wrote the value.
func (o Origin) IsDefault() bool { return o == Origin{} }

// String is file:line:column as editors and compilers write it, or "default".
func (o Origin) String() string {
	switch {
	case o.IsDefault():
		return "default"
	case o.Line == 0:
		return o.File
	case o.Column == 0:
		return fmt.Sprintf("%s:%d", o.File, o.Line)
	}
	return fmt.Sprintf("%s:%d:%d", o.File, o.Line, o.Column)
}

func (o Origin) compare(p Origin) int {
	return cmp.Or(cmp.Compare(o.File, p.File), cmp.Compare(o.Line, p.Line), cmp.Compare(o.Column, p.Column))
}

// Problem is one mistake in a configuration, in one sentence of one line.
type Problem struct {
	Origin
	Key    string // dotted path; empty when the mistake is not about a key
	Text   string
	Severe bool // of a warning: nobody means it, for K3s or this node ends with it on each machine
}

func (p Problem) String() string {
	if p.Key == "" {
		return sanitize.Line(fmt.Sprintf("%s: %s", p.Origin, p.Text))
	}
	return sanitize.Line(fmt.Sprintf("%s: %s: %s", p.Origin, p.Key, p.Text))
}

// Warning names something in a configuration that is legal and without the effect that its author may expect.
type Warning = Problem

// InvalidError is a refused configuration: everything that is wrong with it, ordered by place.
type InvalidError struct {
	Problems []Problem // the first hundred
	// Remote: some of the configuration is a server's, which may be put right there.
	Remote  bool
	omitted int // beyond those
}

// Error prints at most MaxLines lines; the last says how many problems it leaves out.
func (e *InvalidError) Error() string {
	shown := e.Problems
	if len(shown)+min(e.omitted, 1) > MaxLines {
		shown = shown[:MaxLines-1]
	}
	lines := make([]string, 0, MaxLines)
	for _, p := range shown {
		lines = append(lines, p.String())
	}
	if left := len(e.Problems) - len(shown) + e.omitted; left > 0 {
		lines = append(lines, fmt.Sprintf("and %d more problems", left))
	}
	return strings.Join(lines, "\n")
}

// Report collects what a pass over the configuration finds.
type Report struct {
	Problems []Problem
	omitted  int // problems beyond MaxProblems
	warnings []Warning
}

// Errorf notes a mistake; key is empty when it is not about one.
func (r *Report) Errorf(o Origin, key, format string, args ...any) {
	if len(r.Problems) == MaxProblems {
		r.omitted++
		return
	}
	r.Problems = append(r.Problems, Problem{Origin: o, Key: key, Text: fmt.Sprintf(format, args...)})
}

// Warnf notes what is legal and may surprise its author. The same is noted once.
func (r *Report) Warnf(o Origin, key, format string, args ...any) {
	r.warn(Warning{Origin: o, Key: key, Text: fmt.Sprintf(format, args...)})
}

// WarnSeveref notes what is legal and cannot be meant. A machine that has it already is of more use with its site than
// without, so it is no mistake there. See [Report.PromoteSevere].
func (r *Report) WarnSeveref(o Origin, key, format string, args ...any) {
	r.warn(Warning{Origin: o, Key: key, Text: fmt.Sprintf(format, args...), Severe: true})
}

// PromoteSevere makes mistakes of what cannot be meant, before any machine has it.
func (r *Report) PromoteSevere() {
	r.warnings = slices.DeleteFunc(r.warnings, func(w Warning) bool {
		if w.Severe {
			r.Errorf(w.Origin, w.Key, "%s", w.Text)
		}
		return w.Severe
	})
}

func (r *Report) warn(w Warning) {
	if len(r.warnings) < MaxProblems && !slices.Contains(r.warnings, w) {
		r.warnings = append(r.warnings, w)
	}
}

// WarnUnknownKey warns that nobody reads a key, and which one may have been meant.
func (r *Report) WarnUnknownKey(path string, e Entry, names []string) {
	if suggestion, ok := Nearest(e.Key, names); ok {
		r.Warnf(e.Origin, path+"."+SafeKey(e.Key), "has no effect; did you mean %s?", suggestion)
		return
	}
	r.Warnf(e.Origin, path+"."+SafeKey(e.Key), "has no effect: nothing reads it")
}

// MergeErrors notes the mistakes of another report too, and not its warnings.
func (r *Report) MergeErrors(other Report) {
	for _, p := range other.Problems {
		r.Errorf(p.Origin, p.Key, "%s", p.Text)
	}
	r.omitted += other.omitted
}

// Err is an *InvalidError, or nil when nothing was refused.
func (r *Report) Err() error {
	if len(r.Problems) == 0 {
		return nil
	}
	problems := slices.Clone(r.Problems)
	slices.SortStableFunc(problems, func(a, b Problem) int { return a.compare(b.Origin) })
	return &InvalidError{Problems: slices.Compact(problems), omitted: r.omitted}
}

// Warnings are the warnings, ordered by place.
func (r *Report) Warnings() []Warning {
	warnings := slices.Clone(r.warnings)
	slices.SortStableFunc(warnings, func(a, b Warning) int { return a.compare(b.Origin) })
	return warnings
}

// SafeKey makes a key that a stranger wrote fit for a message. A forgotten space turns "network_token: SECRET" into
// the key "network_token:SECRET", so nothing past the first character that no key of ours has is shown, and nothing
// as long as a secret.
func SafeKey(key string) string {
	end := strings.IndexFunc(key, func(r rune) bool {
		alphanumeric := r < unicode.MaxASCII && (unicode.IsLetter(r) || unicode.IsDigit(r))
		return !alphanumeric && !strings.ContainsRune("_-.", r)
	})
	cut := end >= 0
	if cut {
		key = key[:end]
	}
	const longest = 32 // our longest is shorter, the shortest secret that matters is longer
	if len(key) > longest {
		return fmt.Sprintf("(a key of %d characters)", len(key))
	}
	if cut {
		return key + "…"
	}
	return key
}

// ValueSuffix quotes a short value and is empty for anything that could be a secret in the wrong place.
func ValueSuffix(text string) string {
	const longest = 20
	if text == "" || len(text) > longest {
		return ""
	}
	return fmt.Sprintf(", not %q", text)
}
