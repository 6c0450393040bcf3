// Package sanitize makes untrusted text safe to display, such as text from another node, a registry or a machine that
// is being installed. On a terminal, control characters can move the cursor, overwrite output or inject input, and
// bidirectional overrides can disguise text.
//
// Sanitize remote input once, where it is decoded, with [JSON], [Text] or [Line], so that code that prints it does not
// have to. Logic must act on the same text that is stored, so ledger records are validated, never sanitized.
package sanitize

import (
	"bytes"
	"encoding/json"
	"io"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Text removes non-printable characters from text. It keeps newlines and tabs, which kubeconfigs and errors need.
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

// Line is like [Text], but replaces all white space with spaces. Use it for text embedded in a line, where a newline
// could forge another message.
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
	case unicode.Is(unicode.Zs, r): // such as a no-break space, which a user cannot type
		return ' '
	case unicode.IsPrint(r):
		return r
	}
	return -1
}

// JSON applies clean ([Text] or [Line]) to every string in a JSON document, including keys, at any depth. Invalid JSON
// stays invalid.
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
		if end >= len(text) { // truncated input
			return append(out, text...)
		}
		out = append(append(out, text[:begin]...), cleanLiteral(text[begin:end+1], clean)...)
		text = text[end+1:]
	}
}

// cleanLiteral cleans one quoted JSON string.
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
