package k3s

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// commandPath is a symlink that puts the managed K3s binary into users' PATH. Its target is another link in the run
// directory, which marks it as Muster's. It is not in /usr/local/bin, where the agent would mistake it for the host's
// own K3s.
const commandPath = "/usr/local/sbin/k3s"

func (d *Driver) commandLink() string { return filepath.Join(d.opts.RunDir, "k3s") }

// linkCommand links commandPath to a binary that is outside PATH, unless commandPath already exists.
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
	for _, usual := range []error{fs.ErrExist, fs.ErrNotExist, unix.EROFS} { // the directory may be missing or read-only
		if errors.Is(err, usual) {
			return nil
		}
	}
	if err != nil {
		return fmt.Errorf("link the k3s command: %w", err)
	}
	return nil
}

// unlinkCommand removes the links that linkCommand created.
func (d *Driver) unlinkCommand() error {
	if is, err := os.Readlink(d.opts.Root + commandPath); err != nil || is != d.commandLink() {
		return nil // missing, or not Muster's
	}
	if err := errors.Join(remove(d.opts.Root+commandPath), remove(d.commandLink())); err != nil {
		return fmt.Errorf("unlink the k3s command: %w", err)
	}
	return nil
}
