package stagespec

import (
	"regexp"
	"slices"
	"strings"

	"github.com/muster-edge/muster/config/tree"
)

// PlainTextPasswords returns the sorted names of the users whose passwd is neither a hash nor a lock ("!", "*").
func (s Stages) PlainTextPasswords() []string {
	var names []string
	stages, _ := s.Steps() // Check reports invalid stages
	for _, steps := range stages {
		for _, step := range steps {
			for name, user := range step.Users {
				password := strings.TrimLeft(strings.TrimRight(user.PasswordHash, "\r\n"), "!*")
				if password != "" && !CryptHashPattern.MatchString(password) {
					names = append(names, tree.SafeKey(name))
				}
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// CryptHashPattern matches a crypt(5) hash. A colon or newline would corrupt the shadow entry, and PAM would then
// reject the user's SSH key too.
var CryptHashPattern = regexp.MustCompile(`^\$[^$:\s]+\$[^:\s]+$`)
