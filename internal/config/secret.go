package config

import (
	"log/slog"
	"regexp"
	"strings"
)

// redacted stands in every output where a secret was written.
const redacted = "redacted"

// Secret is text that prints as "redacted" however it is printed.
type Secret string

// Reveal returns the text. Whoever calls it answers for where the text goes.
func (s Secret) Reveal() string { return string(s) }

// String is empty for no secret and "redacted" for any other.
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

// Env is environment variables; values that may be secrets print as "redacted".
type Env map[string]string

// Redacted is a copy that may be shown.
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

// String names the variables and no value.
func (e Env) String() string {
	return "[" + strings.Join(sortedKeys(e), " ") + "]"
}

func (e Env) GoString() string     { return e.String() }
func (e Env) LogValue() slog.Value { return slog.StringValue(e.String()) }

// Args is command line arguments; values of flags that may be secrets print as "redacted".
type Args []string

// Redacted is a copy that may be shown. Nothing of an argument is kept behind the first secret in it: quoting is the
// shell's business, so where the secret ends is not known here.
func (a Args) Redacted() []string {
	out := make([]string, len(a))
	hide := false // the last argument was a secret flag whose value is this one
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

// MaskSecrets returns the difference of two texts as it may be shown. "redacted" stands for what follows the name of a
// secret, to the end of its lines, for keys, and for passwords in URLs. What is secret by its meaning alone, such as a word in
// the contents of a file, nobody here knows.
func MaskSecrets(difference string) string {
	var masked strings.Builder
	hidden := -1 // the indentation of a name whose value goes on in the lines below it
	for line := range strings.Lines(difference) {
		mark, text := line[:1], strings.TrimSuffix(line[1:], "\n")
		indent := len(text) - len(strings.TrimLeft(text, " "))
		if hidden >= 0 && (indent > hidden || text == "") {
			masked.WriteString(mark + strings.Repeat(" ", indent) + redacted + "\n")
			continue
		}
		hidden = -1
		if at := secretValue.FindStringIndex(text); at != nil {
			if value := text[at[1]:]; strings.TrimLeft(value, "|>+-0123456789 ") == "" {
				hidden = indent
			} else {
				text = text[:at[1]] + redacted
			}
		} else if secretLine.MatchString(text) && !strings.Contains(text, "ssh-") && !strings.Contains(text, "ecdsa-") {
			text = text[:indent] + redacted
		}
		masked.WriteString(mark + secretURL.ReplaceAllString(text, "${1}"+redacted+"@") + "\n")
	}
	return masked.String()
}

var (
	secretValue = regexp.MustCompile(
		`(?i)([\w-]*(token|secret|passw|passphrase|credential|external_db|witness|webhook|heartbeat)[\w-]*|[\w-]*(key|auth))["']?\s*[:=]\s*`)
	secretLine = regexp.MustCompile(`[A-Za-z0-9+/=]{40,}|-----BEGIN`)
	secretURL  = regexp.MustCompile(`(://)[^/\s@]+@`)

	// secretName matches names of variables and flags whose values are not shown. Too many is right:
	// show is for reading.
	secretName = regexp.MustCompile(`(?i)token|secret|passw|passphrase|key|credential|auth|datastore|endpoint|^-?t$`)
	// secretText matches values that carry a password whatever their name: URLs and DSNs with a user.
	secretText = regexp.MustCompile(`://[^/\s]*@|//[^/\s:]+:[^/\s]+@|(?i)(token|secret|passw\w*|apikey)=`)
)
