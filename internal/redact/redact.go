// Package redact recognises secrets in a cloud-config by their keys' names and by their form. It cannot recognise
// others, such as a word in a file's content. [Values] removes the values of known YAML documents from a message.
package redact

import (
	"regexp"
	"strings"
)

// Placeholder replaces a secret.
const Placeholder = "redacted"

const secretName = `(?i:[\w-]*(?:token|secret|passw|passphrase|credential|external_db|webhook|heartbeat)[\w-]*|` +
	`[\w-]*(?:key|auth|psk))`

var (
	// Assignment matches the name of a secret, up to the start of its value.
	Assignment = regexp.MustCompile(secretName + `["']?\s*[:=]\s*`)

	name        = regexp.MustCompile(secretName + `$`)
	assignment  = regexp.MustCompile(`(` + Assignment.String() + `(?:[|>][-+]?\s+)?).+`)
	flagValue   = regexp.MustCompile(`(--` + secretName + ` +)[^- ].*`)
	userInfo    = regexp.MustCompile(`(://)[^/\s@]+@`)
	tokenPrefix = regexp.MustCompile(`(?i)(muster1-)\w+`)
)

// IsSecretName reports whether the name of a key, a variable or a flag suggests that its value is secret.
func IsSecretName(text string) bool { return name.MatchString(text) }

// Credentials returns text without network tokens, and without the users and passwords in URLs.
func Credentials(text string) string {
	text = tokenPrefix.ReplaceAllString(text, "${1}"+Placeholder)
	return userInfo.ReplaceAllString(text, "${1}"+Placeholder+"@")
}

// Text returns a value, such as an argument or a file's content, without its [Credentials], and without the rest of
// each line that assigns a secret. Nothing remains of a text that holds a private key.
func Text(text string) string {
	if strings.Contains(text, "PRIVATE KEY-----") {
		return Placeholder
	}
	text = assignment.ReplaceAllString(Credentials(text), "${1}"+Placeholder)
	return flagValue.ReplaceAllString(text, "${1}"+Placeholder)
}
