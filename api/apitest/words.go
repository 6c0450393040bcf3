package apitest

import (
	"regexp"
	"strings"
)

var internalWord = regexp.MustCompile(
	`\b(?:canary|coordinator|installer|ledger|merging|mesh|phase|roster|slot|soak|staging|voter|vpn|witness)`)

// InternalWords returns the words in a command's output that the owner of a working site never needs to learn.
func InternalWords(output string) []string {
	return internalWord.FindAllString(strings.ToLower(output), -1)
}
