package stagespec

import (
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/mudler/yip/pkg/schema"

	"github.com/muster-edge/muster/config/tree"
)

// checkSSHDConfig warns about sshd configuration files that lock out the configured users, or that fail to disable
// passwords.
func (l linter) checkSSHDConfig(keyPath string, files *tree.Node) {
	for i, file := range entriesOf(files) {
		name, content := file.Get("path"), file.Get("content")
		if name == nil || content == nil || !strings.HasPrefix(path.Clean(name.Text), "/etc/ssh/sshd_config") {
			continue
		}
		warn := func(format string, args ...any) {
			l.Warnf(content.Origin, fmt.Sprintf("%s[%d].content", keyPath, i), format, args...)
		}
		for line := range strings.Lines(content.Text) {
			words := strings.Fields(line)
			if len(words) < 2 {
				continue
			}
			switch keyword := strings.ToLower(words[0]); keyword {
			case "match":
				return // the rest applies only to some users or addresses
			case "passwordauthentication":
				if open := usersWithPassword(l.stages); words[1] == "no" && len(open) > 0 && !l.hardened {
					warn("does not disable SSH password login for %s, because Muster enables it for users with a "+
						"password; set ssh_pwauth: false at the top level",
						tree.SafeKey(open[0]))
				}
			case "allowusers", "allowgroups":
				if all := loginNames(l.stages, keyword == "allowgroups"); len(all) > 0 && !matchesAny(words[1:], all) {
					warn("%s does not match any user in this configuration", words[0])
				}
			}
		}
	}
}

// loginNames returns the users of all steps, and if groups is true, also their groups.
func loginNames(stages map[string][]schema.Stage, groups bool) (all []string) {
	for _, steps := range stages {
		for _, step := range steps {
			for name := range step.SSHKeys {
				all = append(all, name) // a user's own group has the same name
			}
			for name, user := range step.Users {
				all = append(all, name)
				if groups {
					all = append(append(all, user.PrimaryGroup), user.Groups...)
				}
			}
		}
	}
	return all
}

// matchesAny reports whether an sshd pattern (USER or USER@HOST, with * and ?) matches one of the names.
func matchesAny(patterns, names []string) bool {
	return slices.ContainsFunc(patterns, func(pattern string) bool {
		user, _, _ := strings.Cut(pattern, "@")
		return slices.ContainsFunc(names, func(name string) bool {
			fits, err := path.Match(user, name)
			return fits || err != nil
		})
	})
}
