package tree

import (
	"bytes"
	"fmt"
	"strings"
	"unicode/utf8"
)

// DescribeInvisible describes the first no-break space or zero-width character in text, or returns "". YAML, sshd and
// K3s treat these as ordinary characters. They usually come from text copied from a web page, a chat or a PDF.
func DescribeInvisible(text string) string {
	for _, r := range text {
		switch r {
		case '\u00a0', '\u2007', '\u202f':
			return fmt.Sprintf("a no-break space (U+%04X); replace it with a normal space", r)
		case '\u00ad', '\u200b', '\u200c', '\u200d', '\u2060', '\ufeff':
			return fmt.Sprintf("an invisible character (U+%04X); delete it", r)
		}
	}
	return ""
}

// findInvisible finds an invisible character or a tab that explains a syntax error on line broken. It searches that
// line and the indentation of earlier lines.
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
			return line, "contains " + what
		}
		if line == broken && strings.Contains(indentation(within), "\t") {
			return line, "is indented with a tab; YAML allows only spaces"
		}
	}
	return 0, ""
}

// indentation returns the part of line before the first visible character.
func indentation(line string) string {
	for i, r := range line {
		if r != ' ' && r != '\t' && DescribeInvisible(string(r)) == "" {
			return line[:i]
		}
	}
	return line
}

// hasSmartQuote reports whether text starts with a typographic quotation mark, which YAML treats as content.
func hasSmartQuote(text string) bool {
	return text != "" && strings.Contains("“”„‘’", firstRune(text))
}

func firstRune(text string) string {
	_, size := utf8.DecodeRuneInString(text)
	return text[:size]
}
