package tree

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"unicode"

	"github.com/muster-edge/muster/internal/sanitize"
)

// MaxLines limits the lines that an InvalidError prints. On a serial console, follow-on errors would hide the first
// one.
const MaxLines = 4

// MaxProblems limits the errors, and the warnings, that a Report stores.
const MaxProblems = 100

// Origin is the source position of a value. The zero Origin denotes the built-in default.
type Origin struct {
	File   string `json:"file,omitempty"`
	Line   int    `json:"line,omitempty"`   // from 1; 0 when only the file is known
	Column int    `json:"column,omitempty"` // from 1; 0 when only the line is known
}

// IsDefault reports whether the value is the built-in default.
func (o Origin) IsDefault() bool { return o == Origin{} }

// String returns file:line:column, or "default".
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

// Problem is one error in a configuration, described in a single line.
type Problem struct {
	Origin
	Key    string // dotted path; empty if the problem concerns no key
	Text   string
	Severe bool // for a warning: the setting breaks K3s or Muster on every machine
}

func (p Problem) String() string {
	if p.Key == "" {
		return sanitize.Line(fmt.Sprintf("%s: %s", p.Origin, p.Text))
	}
	return sanitize.Line(fmt.Sprintf("%s: %s: %s", p.Origin, p.Key, p.Text))
}

// Warning describes a valid setting that may not have the intended effect.
type Warning = Problem

// InvalidError lists the problems of a rejected configuration, sorted by position.
type InvalidError struct {
	Problems []Problem // at most MaxProblems
	// Remote is true if part of the configuration came from a server, where the error may yet be fixed.
	Remote  bool
	omitted int // problems beyond MaxProblems
}

// Error returns at most MaxLines lines. If problems are omitted, the last line gives their number.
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

// Report collects the errors and warnings of a validation pass.
type Report struct {
	Problems []Problem
	omitted  int // problems beyond MaxProblems
	warnings []Warning
}

// Errorf records an error. key may be empty.
func (r *Report) Errorf(o Origin, key, format string, args ...any) {
	if len(r.Problems) == MaxProblems {
		r.omitted++
		return
	}
	r.Problems = append(r.Problems, Problem{Origin: o, Key: key, Text: fmt.Sprintf(format, args...)})
}

// Warnf records a warning. Duplicates are dropped.
func (r *Report) Warnf(o Origin, key, format string, args ...any) {
	r.warn(Warning{Origin: o, Key: key, Text: fmt.Sprintf(format, args...)})
}

// WarnSeveref records a warning about a setting that cannot be intended. It is not an error, because a machine that
// already has the setting should still join its site. See [Report.PromoteSevere].
func (r *Report) WarnSeveref(o Origin, key, format string, args ...any) {
	r.warn(Warning{Origin: o, Key: key, Text: fmt.Sprintf(format, args...), Severe: true})
}

// PromoteSevere turns severe warnings into errors. Use it for a configuration that no machine has applied yet.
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

// UnknownKey is the message for a key that resembles no other.
const UnknownKey = "unknown key; remove it, or look it up in docs/reference/configuration.md and kairos.md"

// WarnUnknownKey warns about an unknown key and suggests the closest of names.
func (r *Report) WarnUnknownKey(path string, e Entry, names []string) {
	if suggestion, ok := Nearest(e.Key, names); ok {
		r.Warnf(e.Origin, path+"."+SafeKey(e.Key), "has no effect; did you mean %s?", suggestion)
		return
	}
	r.Warnf(e.Origin, path+"."+SafeKey(e.Key), "has no effect: %s", UnknownKey)
}

// MergeErrors adds the errors of other to r, without its warnings.
func (r *Report) MergeErrors(other Report) {
	for _, p := range other.Problems {
		r.Errorf(p.Origin, p.Key, "%s", p.Text)
	}
	r.omitted += other.omitted
}

// Err returns an *InvalidError, or nil if there are no errors.
func (r *Report) Err() error {
	if len(r.Problems) == 0 {
		return nil
	}
	problems := slices.Clone(r.Problems)
	slices.SortStableFunc(problems, func(a, b Problem) int { return a.compare(b.Origin) })
	return &InvalidError{Problems: slices.Compact(problems), omitted: r.omitted}
}

// Warnings returns the warnings, sorted by position.
func (r *Report) Warnings() []Warning {
	warnings := slices.Clone(r.warnings)
	slices.SortStableFunc(warnings, func(a, b Warning) int { return a.compare(b.Origin) })
	return warnings
}

// SafeKey sanitizes an untrusted key for use in a message. A missing space turns "network_token: SECRET" into the key
// "network_token:SECRET", so SafeKey truncates at the first unexpected character, and hides keys long enough to be
// secrets.
func SafeKey(key string) string {
	end := strings.IndexFunc(key, func(r rune) bool {
		alphanumeric := r < unicode.MaxASCII && (unicode.IsLetter(r) || unicode.IsDigit(r))
		return !alphanumeric && !strings.ContainsRune("_-.", r)
	})
	cut := end >= 0
	if cut {
		key = key[:end]
	}
	const longest = 32 // longer than any of Muster's keys, shorter than any important secret
	if len(key) > longest {
		return fmt.Sprintf("(a key of %d characters)", len(key))
	}
	if cut {
		return key + "…"
	}
	return key
}

// ValueSuffix returns a message suffix that quotes a short value. It returns "" for a value long enough to be a
// misplaced secret.
func ValueSuffix(text string) string {
	const longest = 20
	if text == "" || len(text) > longest {
		return ""
	}
	return fmt.Sprintf(", not %q", text)
}
