package node

import (
	"cmp"
	"fmt"
	"os"

	"github.com/libp2p/go-libp2p/core/peer"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/planner"
)

// chooseHostname selects and sets the hostname before anything depends on it. It prefers the configured name, then the
// current hostname, then a name derived from the identity.
func chooseHostname(opts Options, id peer.ID) (string, error) {
	if opts.Hostname != "" {
		return opts.Hostname, nil
	}
	current, err := os.Hostname()
	if err != nil {
		return "", fmt.Errorf("read hostname: %w", err)
	}
	name := opts.Config.Hostname
	if name == "" && !isPlaceholderHostname(current) {
		return current, nil
	}
	name = cmp.Or(name, identity.DefaultHostname(id))
	if name == current || opts.KeepHostname {
		return name, nil
	}
	// The immutable OS loses the name on reboot, and the agent then sets it again.
	if err := unix.Sethostname([]byte(name)); err != nil {
		return "", fmt.Errorf("set hostname %q: %w", name, err)
	}
	return name, nil
}

// sanitizeHostname converts a hostname to a single DNS label, as a member record requires. A machine named
// "Server1.example.com" must still be able to join.
func sanitizeHostname(hostname string, id peer.ID) string {
	return cmp.Or(roles.ToLabel(hostname), identity.DefaultHostname(id))
}

// RenameWarning returns a condition if hostname differs from the name that the site gave the node with this ID. The name
// cannot change, because it identifies the etcd member, the Kubernetes Node and the local volumes.
func RenameWarning(hostname, id, name string) condition.Condition {
	if hostname == "" || name == "" || planner.IsDerivedName(name, hostname, roles.NodeID(id)) {
		return condition.Condition{}
	}
	if self, err := peer.Decode(id); err == nil && hostname == identity.DefaultHostname(self) {
		return condition.Condition{} // the user did not choose it: the configuration no longer sets a hostname
	}
	return condition.HostnameIgnored.New("hostname", hostname, "name", name)
}

// isPlaceholderHostname reports whether hostname is a default of the kernel or of an OS image.
func isPlaceholderHostname(hostname string) bool {
	switch hostname {
	case "", "(none)", "localhost", "localhost.localdomain", "debian", "kairos", "muster":
		return true
	}
	return false
}
