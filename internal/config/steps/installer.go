package steps

import (
	"regexp"
	"slices"
	"strings"

	"github.com/mudler/yip/pkg/schema"

	"github.com/muster-edge/muster/internal/config/tree"
)

// Kairos's installer carries the block install out once. The parts of it that count for a machine's whole life are steps
// here, which run with each start.

// mountsStep is the step that stands for install.bind_mounts, install.ephemeral_mounts and install.encrypted_partitions.
// muster-init reads the file that it writes (docs/install.md).
func (s Stages) mountsStep() schema.Stage {
	step := schema.Stage{
		Name: "mounts", EnvironmentFile: "/run/cos/custom-layout.env", Environment: map[string]string{},
	}
	install := s.Root.Get("install")
	for key, variable := range map[string]string{
		"bind_mounts": "CUSTOM_BIND_MOUNTS", "ephemeral_mounts": "CUSTOM_EPHEMERAL_MOUNTS",
		"encrypted_partitions": "ENCRYPTED_PARTITIONS",
	} {
		var paths []string
		if list := install.Get(key); list.Is(tree.List) {
			for _, item := range list.Items {
				paths = append(paths, item.Text)
			}
		} else if list != nil && list.Text != "" { // one without a list
			paths = []string{list.Text}
		}
		if len(paths) > 0 {
			step.Environment[variable] = strings.Join(paths, " ")
		}
	}
	return step
}

// sshdLoginsFile comes before the image's own files, because sshd takes the first value that it reads.
const sshdLoginsFile = "/etc/ssh/sshd_config.d/05-muster-logins.conf"

// sshdStep is the last step of stage initramfs. It makes a password enough to log in by SSH, for those who have one in
// the configuration, as on Kairos; the sshd of our image takes keys only. /etc/ssh outlives a start, so that the file
// is written with each one, also when nobody has a password any more.
func (s Stages) sshdStep(stages map[string][]schema.Stage) schema.Stage {
	text := "# Written by Muster with each start, from the users of the cloud-config and install.ssh_hardening.\n"
	if users := usersWithPassword(stages); s.SSHHardened() {
		text += "PasswordAuthentication no\nKbdInteractiveAuthentication no\nAuthenticationMethods publickey\n"
	} else if len(users) > 0 {
		text += "Match User " + strings.Join(users, ",") + "\n    PasswordAuthentication yes\nMatch all\n"
	}
	return schema.Stage{
		Name: "logins", If: "[ -d /etc/ssh/sshd_config.d ]",
		Files: []schema.File{{Path: sshdLoginsFile, Permissions: 0o644, Content: text}},
		// It runs already when config_url was out of reach until the network was there.
		Commands: []string{
			"[ ! -d /run/systemd/system ] || systemctl --no-block try-reload-or-restart ssh.service || :",
		},
	}
}

// SSHHardened is whether SSH takes keys only: by Kairos's word, or by cloud-init's. A file that could
// not be read may say so.
func (s Stages) SSHHardened() bool {
	kairos, cloudInit := s.Root.Get("install").Get("ssh_hardening"), s.Root.Get("ssh_pwauth")
	isSetTo := func(n *tree.Node, wanted bool) bool {
		if n == nil {
			return false
		}
		on, ok := tree.ParseBool(n.Text)
		return ok && on == wanted
	}
	return s.Unreadable || isSetTo(kairos, true) || isSetTo(cloudInit, false)
}

// userNamePattern is a name that means itself in sshd_config, where * and ! are patterns.
var userNamePattern = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9_.-]*$`)

// usersWithPassword names the people with a password in any stage. Root is not among them: Kairos lets it in by key only.
func usersWithPassword(stages map[string][]schema.Stage) []string {
	var names []string
	for _, steps := range stages {
		for _, step := range steps {
			for name, user := range step.Users {
				locked := user.LockPasswd || strings.Trim(user.PasswordHash, "!*") == ""
				if !locked && name != "root" && userNamePattern.MatchString(name) {
					names = append(names, name)
				}
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}
