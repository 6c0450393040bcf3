package deploy

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/deploy/libvirt"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/p2p/token"
)

const (
	libvirtStateFile  = "state.json"
	libvirtConfigFile = "site.yaml" // only for the user, who may edit and apply it
)

// libvirtFiles is what `muster deploy libvirt` keeps for one site in the user's configuration directory. The exported
// fields are zero until the site is created.
type libvirtFiles struct {
	libvirt.Defaults
	// SiteKey identifies the site file that belongs to these machines.
	SiteKey string `json:"site_key"`
	// Config is the cloud-config of every machine. KeepsConfig is set if it is the user's file, unchanged.
	Config      string `json:"config"`
	KeepsConfig bool   `json:"keeps_config"`

	name   string // of the site
	client client.Config
}

func loadLibvirtFiles(name string) (*libvirtFiles, error) {
	client, err := client.DefaultConfig()
	if err != nil {
		return nil, err
	}
	f := &libvirtFiles{name: name, client: client}
	text, err := os.ReadFile(f.path(libvirtStateFile))
	switch {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		return nil, err
	case json.Unmarshal(text, f) != nil:
		return nil, fmt.Errorf("%s is corrupt; remove it, and run %s", f.path(libvirtStateFile), libvirtDown(name))
	}
	return f, nil
}

func (f *libvirtFiles) path(name string) string {
	return filepath.Join(f.client.Dir, "libvirt", f.name, name)
}

// checkNoFleet fails if the site's file would land in a fleet, where it would stop `muster fleet apply`.
func (f *libvirtFiles) checkNoFleet() error {
	if !f.client.IsFleet() {
		return nil
	}
	return cmdutil.RefusedError(fmt.Errorf("%s is a fleet's directory; set $%s to another one for this site",
		f.client.SitesDir(), client.SitesEnv))
}

// checkName fails if the user has given the site's name to another site.
func (f *libvirtFiles) checkName() error {
	site, err := f.client.Site(f.name)
	isOwn := f.SiteKey != "" && (site.Key == f.SiteKey || slices.Contains(site.FormerKeys, f.SiteKey))
	if errors.Is(err, client.ErrNoSite) || isOwn {
		return nil
	}
	return cmdutil.RefusedError(fmt.Errorf("%s belongs to another site; choose another --name",
		filepath.Join(f.client.SitesDir(), client.SiteFile(f.name))))
}

// create replaces the files with those of a new site.
func (f *libvirtFiles) create(cfg *config.Config) error {
	t, err := token.Parse(cfg.P2P.NetworkToken.Reveal())
	if err != nil {
		return err
	}
	if err := f.remove(); err != nil {
		return err
	}
	if err := os.MkdirAll(f.path(""), 0o700); err != nil {
		return err
	}
	f.SiteKey = string(t.SiteKey())
	if err := durable.WriteJSON(f.path(libvirtStateFile), f); err != nil {
		return err
	}
	if err := durable.WriteFile(f.path(libvirtConfigFile), []byte(f.Config), 0o600); err != nil {
		return err
	}
	return f.client.SaveSite(api.Site{Version: api.SiteVersion, Name: f.name, Key: f.SiteKey})
}

// remove deletes the files. It keeps the user's key, which other sites may know.
func (f *libvirtFiles) remove() error {
	if f.checkName() == nil {
		if err := f.client.Forget(f.name); err != nil {
			return err
		}
	}
	for _, name := range []string{libvirtConfigFile, libvirtStateFile} {
		if err := durable.RemoveIfExists(f.path(name)); err != nil {
			return err
		}
	}
	_ = os.Remove(f.path(""))               // it stays if the user has added files
	_ = os.Remove(filepath.Dir(f.path(""))) // it stays if there are other sites
	return nil
}
