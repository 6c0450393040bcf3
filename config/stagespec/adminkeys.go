package stagespec

import (
	"slices"

	"golang.org/x/crypto/ssh"
)

// AdminKeys returns the SSH keys that give unrestricted root access: those of root and of the groups admin and sudo. It
// leaves out keys with options such as command=, keys that are fetched from a URL, and steps with a condition.
func (s Stages) AdminKeys() []ssh.PublicKey {
	stages, _ := s.Steps() // Check reports invalid stages
	admins, lines := map[string]bool{"root": true}, map[string][]string{}
	grantsRoot := func(group string) bool { return group == "admin" || group == "sudo" }
	for _, steps := range stages {
		for _, step := range steps {
			if step.If != "" || step.Node != "" || len(step.IfFiles) > 0 {
				continue
			}
			for name, user := range step.Users {
				admins[name] = admins[name] || grantsRoot(user.PrimaryGroup) || slices.ContainsFunc(user.Groups, grantsRoot)
				lines[name] = append(lines[name], user.SSHAuthorizedKeys...)
			}
			for name, keys := range step.SSHKeys {
				lines[name] = append(lines[name], keys...)
			}
		}
	}
	var keys []ssh.PublicKey
	for name := range lines {
		for _, line := range KeyLines(lines[name]) {
			key, _, options, _, err := ssh.ParseAuthorizedKey([]byte(line))
			if err == nil && admins[name] && len(options) == 0 {
				keys = append(keys, key)
			}
		}
	}
	return keys
}
