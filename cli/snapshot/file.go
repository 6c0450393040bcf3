package snapshot

import (
	"errors"
	"fmt"
	"io"
	"os"

	"filippo.io/age"
	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/k3s/snapshot/archive"
)

// ageMagic begins every age file.
const ageMagic = "age-encryption.org/"

// isLocalFile reports whether the argument of a restore is a file from `snapshot create --out` on this computer. On a
// node, other files are K3s's, which the agent reads by itself.
func isLocalFile(c *cobra.Command, path string) bool {
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() {
		return false
	}
	if site, _ := cmdutil.Target(c); site != "" {
		return true
	}
	file, err := os.Open(path)
	if err != nil {
		return false
	}
	defer file.Close()
	start := make([]byte, len(ageMagic))
	_, err = io.ReadFull(file, start)
	return err == nil && string(start) == ageMagic
}

// localFile is a verified file from `snapshot create --out`.
type localFile struct {
	*os.File

	key      age.Identity
	snapshot api.Snapshot
}

// openLocalFile verifies a whole file with the key at keyPath; see readIdentity. The caller must close it.
func openLocalFile(path, keyPath string) (*localFile, error) {
	key, err := readIdentity(keyPath)
	if err != nil {
		return nil, err
	}
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	header, err := archive.Verify(file, key)
	if err == nil {
		return &localFile{file, key, describeFile(path, header)}, nil
	}
	_ = file.Close() // read-only
	if errors.Is(err, archive.ErrWrongKey) {
		return nil, cmdutil.RefusedError(fmt.Errorf("%s: %w. Use --identity with the key of an admin, or an SSH key, "+
			"that the site had at the time", path, err))
	}
	return nil, cmdutil.RefusedError(fmt.Errorf("%s is damaged, or is not from `muster snapshot create --out`: %w", path, err))
}

// upload stores the snapshot on the command's node, and returns its name there. The key stays on this computer.
func (f *localFile) upload(c *cobra.Command) (string, error) {
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return "", err
	}
	decrypted, err := archive.Decrypt(f, f.key)
	if err != nil {
		return "", err
	}
	stored, err := cmdutil.Call(c, api.ImportSnapshot, api.Upload{Reader: decrypted, Size: -1})
	return stored.Name, err
}

// selectMaster directs a site-wide command to one master, because a restore has several requests.
func selectMaster(c *cobra.Command) error {
	if !isSiteWide(c) {
		return nil
	}
	cmdutil.RequireMaster(c)
	status, err := cmdutil.Call(c, api.GetStatus, nil)
	if err != nil {
		return err
	}
	return c.Flags().Set(cmdutil.NodeFlag, status.ID)
}
