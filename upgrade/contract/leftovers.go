package contract

import (
	"path"
	"regexp"
	"strings"

	"github.com/muster-edge/muster/internal/sanitize"
)

// runAdopt is the remedy for whatever deploy/os/adopt repairs.
const runAdopt = "run `/usr/lib/muster/adopt ROOTFS VERSION` as the last step of the build"

// identities are the files that must differ between machines. deploy/os/adopt removes all of them.
var identities = []struct {
	pattern string // in the syntax of path.Match, with wildcards only in the last element
	content string // a regular expression; other content is a placeholder, or only settings
}{
	{"etc/ssh/ssh_host_*_key", "."},
	{"etc/machine-id", "[0-9a-f]{32}"},
	{"var/lib/dbus/machine-id", "[0-9a-f]{32}"},
	{"var/lib/systemd/credential.secret", "."},
	{"var/lib/NetworkManager/secret_key", "."},
	{"etc/rancher/node/password", "."},
	{"var/lib/rancher/k3s/server/db/state.db", "."},
	{"var/lib/rancher/k3s/server/db/etcd/name", "."},
	{"etc/iscsi/initiatorname.iscsi", `(?m)^\s*InitiatorName`},
	{"etc/nvme/hostnqn", "."},
	{"etc/nvme/hostid", "."},
	{"etc/hostid", "."},
	{"etc/salt/pki/minion/minion.pem", "."},
	{"etc/netbird/config.json", `"(PrivateKey|SSHKey)"\s*:\s*"[^"]`},
	{"var/lib/netbird/default.json", `"(PrivateKey|SSHKey)"\s*:\s*"[^"]`},
	{"var/lib/tailscale/tailscaled.state", "."},
	{"var/lib/teleport/host_uuid", "."},
	{"var/lib/zerotier-one/identity.secret", "."},
}

// checkIdentities rejects the identities that a package or a service generated during the build.
func (c *checker) checkIdentities() {
	for _, id := range identities {
		dir := path.Dir(id.pattern)
		for _, base := range c.root.list(dir) {
			name := path.Join(dir, base)
			matches, _ := path.Match(id.pattern, name) // the patterns are valid
			if matches && regexp.MustCompile(id.content).Match(c.root.read(name)) {
				c.failf(name, "is an identity that all machines would share; %s", runAdopt)
			}
		}
	}
}

// Patterns for a line of fstab(5).
var (
	diskMountPattern     = regexp.MustCompile(`^\s*((?:/dev/|[A-Z]+=)\S+)`)
	optionalMountPattern = regexp.MustCompile(`[\s,](nofail|noauto|x-systemd\.automount)\b`)
)

// checkFstab rejects required disks, which are usually those of the machine that the image was made on.
func (c *checker) checkFstab() {
	for line := range strings.Lines(string(c.root.read("etc/fstab"))) {
		if disk := diskMountPattern.FindStringSubmatch(line); disk != nil && !optionalMountPattern.MatchString(line) {
			c.failf("etc/fstab", "requires %s, so a machine without that disk boots into emergency mode; add the "+
				"nofail option or remove the entry", sanitize.Truncate(disk[1]))
		}
	}
}
