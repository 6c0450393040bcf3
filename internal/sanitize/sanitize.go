// Package sanitize makes text safe to show that somebody else wrote: another node, a registry, a machine that installs
// itself. On a terminal control characters move the cursor, change what stands there, or type an answer. Characters that
// turn the direction of writing show a sentence that was not written.
//
// Whoever decodes what another machine said does it, once, with [JSON], [Text] or [Line]. So nobody who prints has to
// remember it. What decides by a text decides by the same one that is kept: records of the ledger are judged, and never
// cleaned.
package sanitize

import (
	"bytes"
	"encoding/json"
	"io"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Text returns a text without characters that do more than stand there. It keeps its lines and tabs, which a kubeconfig
// and an error need.
func Text(text string) string {
	return strings.Map(func(r rune) rune {
		if r == '\n' || r == '\t' {
			return r
		}
		return printableRune(r)
	}, text)
}

// Writer returns a writer that applies [Text] to a stream. It holds back an incomplete UTF-8 sequence until the next
// write.
func Writer(w io.Writer) io.Writer { return &writer{dst: w} }

type writer struct {
	dst     io.Writer
	pending []byte // the start of a UTF-8 sequence
}

func (w *writer) Write(p []byte) (int, error) {
	text := append(w.pending, p...)
	end := 0
	for end < len(text) && utf8.FullRune(text[end:]) {
		_, size := utf8.DecodeRune(text[end:])
		end += size
	}
	w.pending = bytes.Clone(text[end:])
	if _, err := io.WriteString(w.dst, Text(string(text[:end]))); err != nil {
		return 0, err
	}
	return len(p), nil
}

// Line is Text on one line, for what stands between other words: there, a second line could pose as somebody else's.
func Line(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsSpace(r) {
			return ' '
		}
		return printableRune(r)
	}, text)
}

// Truncate cuts text after 200 bytes and marks the cut, so that an untrusted name cannot flood a log.
func Truncate(text string) string {
	if len(text) > 200 {
		return text[:200] + "…"
	}
	return text
}

func printableRune(r rune) rune {
	switch {
	case unicode.Is(unicode.Zs, r): // a no-break space is none that a person could type
		return ' '
	case unicode.IsPrint(r):
		return r
	}
	return -1
}

// JSON returns JSON with every string in it, at any depth and keys too, as clean returns it: [Text] or [Line]. What is no
// JSON stays none.
func JSON(text []byte, clean func(string) string) []byte {
	out := make([]byte, 0, len(text))
	for {
		begin := bytes.IndexByte(text, '"')
		if begin < 0 {
			return append(out, text...)
		}
		end := begin + 1
		for end < len(text) && text[end] != '"' {
			if text[end] == '\\' {
				end++
			}
			end++
		}
		if end >= len(text) { // it was cut off
			return append(out, text...)
		}
		out = append(append(out, text[:begin]...), cleanLiteral(text[begin:end+1], clean)...)
		text = text[end+1:]
	}
}

// cleanLiteral cleans one string with its quotes.
func cleanLiteral(quoted []byte, clean func(string) string) []byte {
	if !bytes.ContainsFunc(quoted, func(r rune) bool { return r < ' ' || r > '~' || r == '\\' }) {
		return quoted
	}
	var text string
	if json.Unmarshal(quoted, &text) != nil {
		return quoted
	}
	cleaned, err := json.Marshal(clean(text))
	if err != nil {
		return quoted // a string always encodes
	}
	return cleaned
}
