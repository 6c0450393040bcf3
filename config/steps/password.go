package steps

import (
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
				if password != "" && !cryptHashPattern.MatchString(password) {
					names = append(names, tree.SafeKey(name))
				}
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}
