package k3s

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// commandPath is where people find the K3s that runs here when they type `k3s`. It leads to a link in the run directory, by
// which one sees that it is ours. In /usr/local/bin the node would take it for a K3s of the machine's own.
const commandPath = "/usr/local/sbin/k3s"

func (d *Driver) commandLink() string { return filepath.Join(d.opts.RunDir, "k3s") }

// linkCommand has people find a binary that is not in their PATH, unless something else has the name there.
func (d *Driver) linkCommand(binary string) error {
	if d.binaries.IsWellKnown(binary) {
		return d.unlinkCommand()
	}
	err, link := error(nil), d.commandLink()
	if is, _ := os.Readlink(link); is != binary {
		err = errors.Join(remove(link), os.Symlink(binary, link))
	}
	if err == nil {
		err = os.Symlink(link, d.opts.Root+commandPath)
	}
	for _, usual := range []error{fs.ErrExist, fs.ErrNotExist, unix.EROFS} { // the folder may be missing, or never written to
		if errors.Is(err, usual) {
			return nil
		}
	}
	if err != nil {
		return fmt.Errorf("offer the command k3s: %w", err)
	}
	return nil
}

// unlinkCommand removes what linkCommand has made.
func (d *Driver) unlinkCommand() error {
	if is, err := os.Readlink(d.opts.Root + commandPath); err != nil || is != d.commandLink() {
		return nil // there is none, or it is somebody else's
	}
	if err := errors.Join(remove(d.opts.Root+commandPath), remove(d.commandLink())); err != nil {
		return fmt.Errorf("take the command k3s away: %w", err)
	}
	return nil
}
