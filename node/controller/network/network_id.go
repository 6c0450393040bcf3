package network

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/muster-edge/muster/internal/repair"
)

// ErrNetworkIDMismatch is returned for a node whose state belongs to a mesh of another
// network_id.
var ErrNetworkIDMismatch = errors.New("the state directory belongs to another mesh")

// IDFile in the state directory holds the network_id of the site that this node belongs to.
const IDFile = "network_id"

// CheckID returns an error if this node is a member of a site with a different network_id. Different IDs are separate
// meshes. Without this check, new nodes of the configured mesh would discover this member and join the other mesh's
// site.
func CheckID(stateDir, own string) error {
	site, err := os.ReadFile(filepath.Join(stateDir, IDFile))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return fmt.Errorf("read network_id: %w", err)
	case string(site) != own:
		return fmt.Errorf("p2p.network_id is %q, and this node is a member of a site with network_id %q: %w; change "+
			"it back, or wipe %s to start as a new node",
			own, site, ErrNetworkIDMismatch, stateDir)
	}
	return nil
}

// HasID reports whether this node has been a member of a site since its state was last wiped.
func HasID(stateDir string) bool {
	_, err := os.Stat(filepath.Join(stateDir, IDFile))
	return err == nil
}

// SaveID records the network_id of this node's site, unless one is recorded already.
func SaveID(stateDir, own string) error {
	path := filepath.Join(stateDir, IDFile)
	if _, err := os.Stat(path); err == nil {
		return nil
	}
	if err := repair.SpareOf(path).Write([]byte(own)); err != nil {
		return fmt.Errorf("save network_id: %w", err)
	}
	return nil
}
