package config

import "fmt"

// PasswordWarnings returns one sentence for each user whose password is written in plain text. They are separate from
// the warnings of [Parse], because a node keeps reporting those for as long as it runs.
func (c *Config) PasswordWarnings() []string {
	var warnings []string
	for _, user := range c.Stages().PlainTextPasswords() {
		warnings = append(warnings, fmt.Sprintf("the password of user %s is in plain text. "+
			"Anyone with the network token can read it. Use an SSH key, or a hash from `openssl passwd -6`", user))
	}
	return warnings
}
