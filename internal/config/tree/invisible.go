package tree

import (
	"bytes"
	"fmt"
	"strings"
	"unicode/utf8"
)

// DescribeInvisible names the first character of a text that looks like a space or like nothing, and that YAML, sshd and K3s take
// for a letter; empty if there is none. They come along when somebody copies from a web page, a chat or a PDF.
func DescribeInvisible(text string) string {
	for _, r := range text {
		switch r {
		case '\u00a0', '\u2007', '\u202f':
			return fmt.Sprintf("a no-break space (U+%04X); type a space in its place", r)
		case '\u00ad', '\u200b', '\u200c', '\u200d', '\u2060', '\ufeff':
			return fmt.Sprintf("a character that nobody sees (U+%04X); delete it", r)
		}
	}
	return ""
}

// findInvisible looks for such a character, or a tab, that makes YAML fail on a line: there, or in the indentation above.
func findInvisible(data []byte, broken int) (line int, text string) {
	for raw := range bytes.Lines(data) {
		if line++; line > broken {
			return 0, ""
		}
		within := string(raw)
		if line < broken {
			within = indentation(within)
		}
		if what := DescribeInvisible(within); what != "" {
			return line, "has " + what
		}
		if line == broken && strings.Contains(indentation(within), "\t") {
			return line, "has a tab at its beginning; YAML takes spaces alone"
		}
	}
	return 0, ""
}

// indentation is what a line has before its first visible character.
func indentation(line string) string {
	for i, r := range line {
		if r != ' ' && r != '\t' && DescribeInvisible(string(r)) == "" {
			return line[:i]
		}
	}
	return line
}

// hasSmartQuote tells whether a text begins with a quotation mark of a word processor's, which is part of the text.
func hasSmartQuote(text string) bool {
	return text != "" && strings.Contains("“”„‘’", firstRune(text))
}

func firstRune(text string) string {
	_, size := utf8.DecodeRuneInString(text)
	return text[:size]
}
