package snapshot

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"

	"filippo.io/age"
	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/k3s/snapshot/archive"
)

func newCreateCommand() *cobra.Command {
	c := cmdutil.AllowRemote(&cobra.Command{
		Use: "create", Args: cobra.NoArgs,
		Short: "Take a snapshot of the Kubernetes datastore",
		Long: `Take a snapshot of the Kubernetes datastore while the cluster keeps running.
It is stored on a master, where it survives a wipe of the node but not the loss
of the disk. Muster also takes one before each K3s upgrade of a master, and keeps
the last three of those.

With --out, an admin's laptop saves the snapshot as one encrypted file instead,
which can also be restored on new machines. The keys of the site's admins open it,
and so do the cloud-config's SSH keys for root. An existing FILE is replaced once
the new snapshot has been verified, and only if it is from the same cluster.`,
		Example: `  muster snapshot create
  muster snapshot create --out home.age`,
	})
	output := cmdutil.AddOutputFlag(c)
	path := c.Flags().String("out", "", "save the snapshot on this computer as `FILE`")
	c.RunE = func(c *cobra.Command, _ []string) error {
		if c.Flags().Changed("out") {
			saved, err := export(c, *path)
			if err != nil {
				return err
			}
			return cmdutil.Print(c, *output, saved, writeSavedFile)
		}
		taken, err := cmdutil.Call(c, api.TakeSnapshot, nil)
		if err != nil {
			return err
		}
		return cmdutil.Print(c, *output, taken, func(w io.Writer, s api.Snapshot) error {
			_, err := fmt.Fprintf(w, "%s: %.1f MB on %s, in %s\n", s.Name, float64(s.Size)/1e6, s.Node, s.Path)
			return err
		})
	}
	return c
}

// savedFile is the output of `muster snapshot create --out FILE -o json`.
type savedFile struct {
	api.Snapshot

	// Keys describe the keys that open the file.
	Keys []string `json:"keys"`
}

func writeSavedFile(w io.Writer, f savedFile) error {
	text := fmt.Sprintf("Saved and verified %s: %.1f MB of %s data, %s. These keys open it:\n  %s\n",
		f.Path, float64(f.Size)/1e6, f.Datastore, f.Reason, strings.Join(f.Keys, "\n  "))
	_, err := io.WriteString(w, sanitize.Text(text))
	return err
}

// export saves a new snapshot of the site as a file.
func export(c *cobra.Command, path string) (savedFile, error) {
	if site, _ := cmdutil.Target(c); site == "" || path == "" {
		return savedFile{}, cmdutil.UsageError(errors.New("--out needs a FILE, and an admin's laptop that is logged in to the site"))
	}
	key, err := readIdentity("")
	if err != nil {
		return savedFile{}, err
	}
	download, err := cmdutil.Call(c, api.ExportSnapshot, nil)
	if err != nil {
		return savedFile{}, err
	}
	defer download.Close()
	return save(download, path, key)
}

// save writes an archive to path. It leaves path unchanged unless the archive is intact, and key opens it.
func save(from io.Reader, path string, key age.Identity) (savedFile, error) {
	var header archive.Header
	err := durable.Write(path, 0o600, func(w io.Writer) (err error) {
		if header, err = archive.Verify(io.TeeReader(from, w), key); err != nil {
			return err
		}
		return checkReplaceable(path, key, header.Cluster)
	})
	if err != nil {
		return savedFile{}, fmt.Errorf("save the snapshot as %s: %w", path, err)
	}
	return savedFile{describeFile(path, header), header.Keys}, nil
}

func describeFile(path string, h archive.Header) api.Snapshot {
	return api.Snapshot{
		Path: path, CreatedAt: h.Taken, K3s: h.K3s, Reason: h.Reason, Cluster: h.Cluster, Datastore: h.Kind, Size: h.Size,
	}
}

// checkReplaceable returns an error if path exists, and is not a snapshot of this cluster. Otherwise cron could replace
// the only backup of a lost site with a snapshot of its empty successor.
func checkReplaceable(path string, key age.Identity, cluster string) error {
	file, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer file.Close()
	if old, err := archive.Verify(file, key); err != nil || old.Cluster != cluster {
		return cmdutil.RefusedError(errors.New(
			"the file exists, and is not a snapshot of this cluster that your key opens. Move it, or choose another name"))
	}
	return nil
}

// readIdentity reads the key in a file, or this computer's own if path is "".
func readIdentity(path string) (age.Identity, error) {
	if path == "" {
		clientConfig, err := client.DefaultConfig()
		if err != nil {
			return nil, err
		}
		path = clientConfig.KeyPath()
	}
	return client.ReadIdentity(path)
}
