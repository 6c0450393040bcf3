package node

import (
	"cmp"
	"fmt"
	"os"

	"github.com/libp2p/go-libp2p/core/peer"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/planner"
)

// chooseHostname gives the machine a name before anything depends on it: the
// configuration's, else the machine's own, else one made from the identity.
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
	if name == "" {
		name = identity.DefaultHostname(id)
	}
	if name == current || opts.KeepHostname {
		return name, nil
	}
	// The immutable system forgets it at the next boot, when the agent says it
	// again.
	if err := unix.Sethostname([]byte(name)); err != nil {
		return "", fmt.Errorf("set hostname %q: %w", name, err)
	}
	return name, nil
}

// sanitizeHostname is what a machine of that name calls itself in the site: one DNS
// label, since a member's record holds nothing else. Machines are called
// "Server1.example.com" too, and must be let in all the same.
func sanitizeHostname(hostname string, id peer.ID) string {
	return cmp.Or(roles.ToLabel(hostname), identity.DefaultHostname(id))
}

// RenameWarning says that another hostname does nothing in the site, which calls this node name; "" where that is no other.
// Etcd's members, Kubernetes's Nodes and the volumes on this machine's disk are found by the name that they began with.
func RenameWarning(hostname, id, name string) string {
	if hostname == "" || name == "" || planner.IsDerivedName(name, hostname, roles.NodeID(id)) {
		return ""
	}
	if self, err := peer.Decode(id); err == nil && hostname == identity.DefaultHostname(self) {
		return "" // nobody chose it: the site's configuration no longer says how machines are called
	}
	return fmt.Sprintf("the hostname %s changes nothing in the site, in Kubernetes and in DNS, where this node stays %s; "+
		"`muster reset` has it join anew under the new name, without its data", hostname, name)
}

// isPlaceholderHostname are the names of a machine that nobody named: the kernel's, and those
// that images are built with.
func isPlaceholderHostname(hostname string) bool {
	switch hostname {
	case "", "(none)", "localhost", "localhost.localdomain", "debian", "kairos", "muster":
		return true
	}
	return false
}
