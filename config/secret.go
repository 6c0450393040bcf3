package config

import (
	"log/slog"
	"regexp"
	"strings"

	"github.com/muster-edge/muster/internal/redact"
)

// redacted replaces secrets in all output.
const redacted = redact.Placeholder

// Secret is a string that is formatted, logged and marshalled as "redacted".
type Secret string

// Reveal returns the secret's value. The caller is responsible for not leaking it.
func (s Secret) Reveal() string { return string(s) }

// String returns "redacted", or "" if the secret is empty.
func (s Secret) String() string {
	if s == "" {
		return ""
	}
	return redacted
}

func (s Secret) GoString() string             { return s.String() }
func (s Secret) LogValue() slog.Value         { return slog.StringValue(s.String()) }
func (s Secret) MarshalText() ([]byte, error) { return []byte(s.String()), nil }
func (s Secret) MarshalYAML() (any, error)    { return s.String(), nil }

// Env holds environment variables. Values that may be secret are never printed.
type Env map[string]string

// Redacted returns a copy with possible secrets redacted.
func (e Env) Redacted() map[string]string {
	out := make(map[string]string, len(e))
	for name, value := range e {
		if secretName.MatchString(name) || secretText.MatchString(value) {
			value = redacted
		}
		out[name] = value
	}
	return out
}

// String returns the names of the variables, without values.
func (e Env) String() string {
	return "[" + strings.Join(sortedKeys(e), " ") + "]"
}

func (e Env) GoString() string     { return e.String() }
func (e Env) LogValue() slog.Value { return slog.StringValue(e.String()) }

// Args holds command-line arguments. Flag values that may be secret print as "redacted".
type Args []string

// Redacted returns a copy with possible secrets redacted. It drops the rest of an argument after its first secret,
// because the end of the secret depends on shell quoting.
func (a Args) Redacted() []string {
	out := make([]string, len(a))
	hide := false // the previous argument was a secret flag, and this is its value
	for i, arg := range a {
		var shown []string
		words := strings.Fields(arg)
		for j, word := range words {
			if hide {
				shown, hide = append(shown, redacted), false
				break
			}
			upTo, secret := cutBeforeSecret(word)
			if hide = secret && upTo == word && j == len(words)-1; secret && !hide {
				shown = append(shown, upTo+"="+redacted)
				break
			}
			shown = append(shown, upTo)
		}
		out[i] = strings.Join(shown, " ")
	}
	return out
}

// cutBeforeSecret returns the part of a word that may be shown, and whether a secret follows it, in the word or after it.
func cutBeforeSecret(word string) (upTo string, secret bool) {
	parts := strings.Split(word, "=")
	for i, name := range parts {
		assigned, isFlag := i < len(parts)-1, i == 0 && strings.HasPrefix(word, "-")
		if secretName.MatchString(name) && (assigned || isFlag) {
			return strings.Join(parts[:i+1], "="), true
		}
	}
	if secretText.MatchString(word) {
		return "", true
	}
	return word, false
}

func (a Args) String() string       { return "[" + strings.Join(a.Redacted(), " ") + "]" }
func (a Args) GoString() string     { return a.String() }
func (a Args) LogValue() slog.Value { return slog.StringValue(a.String()) }

// MaskSecrets redacts a unified diff: the values of keys with secret-like names, including continuation lines, key
// material, credentials in URLs, and the lines that [MarkValues] has marked. It cannot recognize other secrets, such
// as a word in a file's content.
func MaskSecrets(difference string) string {
	var masked strings.Builder
	hidden := -1 // indentation of a secret key whose value continues on later lines
	for line := range strings.Lines(difference) {
		mark, text := line[:1], strings.TrimSuffix(line[1:], "\n")
		indent := len(text) - len(strings.TrimLeft(text, " "))
		continuesSecret := hidden >= 0 && (indent > hidden || text == "")
		if continuesSecret || strings.HasSuffix(text, valueMark) {
			masked.WriteString(mark + strings.Repeat(" ", indent) + redacted + "\n")
			continue
		}
		hidden = -1
		if at := redact.Assignment.FindStringIndex(text); at != nil {
			if value := text[at[1]:]; strings.TrimLeft(value, "|>+-0123456789 ") == "" {
				hidden = indent
			} else {
				text = text[:at[1]] + redacted + closingBrackets(text[:at[1]], value)
			}
		} else if secretLine.MatchString(publicValue.ReplaceAllString(text, "")) && !strings.Contains(text, "ssh-") &&
			!strings.Contains(text, "ecdsa-") {
			text = text[:indent] + redacted
		}
		masked.WriteString(mark + redact.Credentials(text) + "\n")
	}
	return masked.String()
}

// publicValue matches what is as long as a secret, but is public: an image's digest, and the ID in a node's row.
var publicValue = regexp.MustCompile(`(@|site:)sha256:[0-9a-f]{64}|\bid"?: *["']?12D3KooW[0-9A-Za-z]{44}\b`)

// closingBrackets returns the brackets that close the flow collections that are open at the end of shown, as far as
// hidden, the rest of the line, closes them.
func closingBrackets(shown, hidden string) string {
	closing := ""
	for _, r := range shown {
		switch r {
		case '{':
			closing = "}" + closing
		case '[':
			closing = "]" + closing
		case '}', ']':
			closing = strings.TrimPrefix(closing, string(r))
		}
	}
	end := strings.TrimSuffix(strings.ReplaceAll(hidden, " ", ""), ",")
	for !strings.HasSuffix(end, closing) {
		closing = closing[:len(closing)-1]
	}
	return closing
}

var (
	secretLine = regexp.MustCompile(`[A-Za-z0-9+/=]{40,}|-----BEGIN`)

	// secretName matches the names of variables and flags whose values are redacted. False positives are harmless,
	// because the output is only for display.
	secretName = regexp.MustCompile(`(?i)token|secret|passw|passphrase|key|credential|auth|datastore|endpoint|^-?t$`)
	// secretText matches values that contain a password regardless of their name, such as URLs and DSNs with user info.
	secretText = regexp.MustCompile(`://[^/\s]*@|//[^/\s:]+:[^/\s]+@|(?i)(token|secret|passw\w*|apikey)=`)
)
