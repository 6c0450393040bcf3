package webui

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// span is a part of a message: plain text, a command or a machine name.
type span struct {
	Text          string
	Code, Machine bool
}

// Spans splits a message into spans and capitalizes it.
func (s siteState) Spans(text string) (all []span) {
	if text == "" {
		return nil
	}
	for i, piece := range strings.Split(text, "`") {
		if i%2 == 1 {
			all = append(all, span{Text: piece, Code: true})
			continue
		}
		begin := 0
		if s.names != nil {
			for _, at := range s.names.FindAllStringIndex(piece, -1) {
				all = append(all, span{Text: piece[begin:at[0]]}, span{Text: piece[at[0]:at[1]], Machine: true})
				begin = at[1]
			}
		}
		all = append(all, span{Text: piece[begin:]})
	}
	// A leading machine name or command is not capitalized, because an empty span precedes it. Nor is a word like v8.
	begin := all[0].Text
	word, _, _ := strings.Cut(begin, " ")
	if first, size := utf8.DecodeRuneInString(begin); size > 0 && !strings.ContainsAny(word, "0123456789") {
		all[0].Text = string(unicode.ToUpper(first)) + begin[size:]
	}
	return all
}

// Sentence is [siteState.Spans] for a message that may lack its final period.
func (s siteState) Sentence(text string) []span {
	return s.Spans(strings.TrimSuffix(strings.TrimSpace(text), ".") + ".")
}

// namesPattern returns a pattern that matches any machine's name, or nil if there are no machines.
func namesPattern(machines []machine) *regexp.Regexp {
	var names []string
	for _, m := range machines {
		names = append(names, regexp.QuoteMeta(m.Name()))
	}
	if names == nil {
		return nil
	}
	slices.SortFunc(names, func(a, b string) int { return cmp.Compare(len(b), len(a)) }) // longest first: kiosk is a prefix of kiosk-2
	return regexp.MustCompile(`\b(?:` + strings.Join(names, "|") + `)\b`)
}
