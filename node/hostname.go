package node

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"

	"github.com/libp2p/go-libp2p/core/peer"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

// originalHostnameFile, in the run directory, holds the kernel's hostname from before [hostnameSetter] changed it.
const originalHostnameFile = "hostname"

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
	// The name that the site gave the kernel is not the machine's own preference.
	original, err := os.ReadFile(filepath.Join(opts.RunDir, originalHostnameFile))
	isNamedBySite := err == nil
	if isNamedBySite {
		current = string(original)
	}
	name := opts.Config.Hostname
	if name == "" && !isPlaceholderHostname(current) {
		return current, nil
	}
	name = cmp.Or(name, roles.DefaultHostname(site.NodeID(id)))
	if name == current || opts.KeepHostname || isNamedBySite {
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
	return cmp.Or(roles.ToLabel(hostname), roles.DefaultHostname(site.NodeID(id)))
}

// hostnameSetter sets the kernel's hostname to the node's name in the site.
type hostnameSetter struct {
	runDir string
	isOff  bool
}

// Reconcile implements [controller.Reconciler].
func (h hostnameSetter) Reconcile(_ context.Context, s *site.Snapshot) (controller.Result, error) {
	name := s.State.Names[s.Self]
	if name == "" || h.isOff {
		return controller.Result{}, nil
	}
	current, err := os.Hostname()
	if err != nil || roles.ToLabel(current) == name {
		return controller.Result{}, err
	}
	path := filepath.Join(h.runDir, originalHostnameFile)
	if _, err := os.Stat(path); err != nil {
		if err := durable.WriteFile(path, []byte(current), 0o644); err != nil {
			return controller.Result{}, err
		}
	}
	return controller.Result{}, os.NewSyscallError("sethostname", unix.Sethostname([]byte(name)))
}

// isPlaceholderHostname reports whether hostname is a default of the kernel or of an OS image.
func isPlaceholderHostname(hostname string) bool {
	switch hostname {
	case "", "(none)", "localhost", "localhost.localdomain", "debian", "kairos", "muster":
		return true
	}
	return false
}
