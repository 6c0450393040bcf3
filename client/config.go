// Package client connects a user's laptop to sites, and keeps the state that this needs. It is the client side of
// package access.
//
// A [Config] holds one key, and one file for each site that has authorized the key. A [Connection] provides the same
// API client that a command running on the node would use. The package builds on every operating system.
package client

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/p2p/ledger/secrets"
	"github.com/muster-edge/muster/roles"
)

// Config is the directory on a user's machine that holds the key and the site files.
type Config struct {
	Dir string
	// SharedDir is the fleet directory, if it is not in Dir.
	SharedDir string
}

// SitesEnv is the environment variable for [Config.SharedDir].
const SitesEnv = "MUSTER_SITES"

// SitesDir returns the fleet directory. Without a fleet, it holds only the site files.
func (cfg Config) SitesDir() string { return cmp.Or(cfg.SharedDir, filepath.Join(cfg.Dir, "sites")) }

// defaultFleetFile, in [Config.Dir], has the path of the fleet directory to use if [SitesEnv] is not set.
const defaultFleetFile = "default-fleet"

// DefaultConfig returns the Config in the current user's configuration directory.
func DefaultConfig() (Config, error) {
	dir, err := os.UserConfigDir()
	cfg := Config{Dir: filepath.Join(dir, "muster"), SharedDir: os.Getenv(SitesEnv)}
	if err != nil || cfg.SharedDir != "" {
		return cfg, err
	}
	path, err := os.ReadFile(filepath.Join(cfg.Dir, defaultFleetFile))
	if errors.Is(err, fs.ErrNotExist) {
		return cfg, nil
	}
	cfg.SharedDir = strings.TrimRight(string(path), "\r\n")
	return cfg, err
}

// AdoptFleet makes an absolute path the default fleet directory, unless that would hide another. It reports whether
// later commands will use it.
func (cfg Config) AdoptFleet(dir string) bool {
	if files, _ := os.ReadDir(cfg.SitesDir()); len(files) > 0 || os.Getenv(SitesEnv) != "" {
		current, _ := filepath.Abs(cfg.SitesDir())
		return current == dir
	}
	return durable.WriteFile(filepath.Join(cfg.Dir, defaultFleetFile), []byte(dir+"\n"), 0o600) == nil
}

// ErrNoSite indicates that there is no site file with the given name.
var ErrNoSite = errors.New("unknown site")

// Site reads the site file with the given name. It has no labels.
func (cfg Config) Site(name string) (api.Site, error) {
	if strings.ContainsAny(name, ",*=") {
		return api.Site{}, fmt.Errorf("%w: %.64q. To select several sites, use --sites", ErrNoSite, name)
	}
	if !roles.IsLabel(name) { // also prevents path traversal
		return api.Site{}, fmt.Errorf("%w: %.64q", ErrNoSite, name)
	}
	text, err := cfg.ReadFile(SiteFile(name))
	if errors.Is(err, fs.ErrNotExist) {
		add := "muster login FILE"
		if cfg.IsFleet() {
			add = "muster fleet add"
		}
		return api.Site{}, fmt.Errorf("%w: there is no %s in %s. Check the name and $%s, or add the site with "+
			"`%s`", ErrNoSite, SiteFile(name), cfg.SitesDir(), SitesEnv, add)
	}
	if err != nil {
		return api.Site{}, err
	}
	site, err := api.ParseSite(text)
	site.Name = name
	return site, err
}

// OpenSnapshotKey decrypts the snapshot key that a worker of a site has sent. It refuses any other secret, because the
// worker gets the result.
func (cfg Config) OpenSnapshotKey(name string, parts []roles.Sealed) (string, error) {
	site, siteErr := cfg.PinnedSite(name)
	user, keyErr := cfg.Key()
	if err := errors.Join(siteErr, keyErr); err != nil {
		return "", err
	}
	for _, part := range parts {
		key, err := secrets.Sealed{Sealed: part}.Open(secrets.Label{Purpose: roles.SecretSnapshotKey, Site: site.ID}, user)
		if err == nil {
			return string(key), nil
		} else if !errors.Is(err, secrets.ErrNotRecipient) {
			return "", refusedError("the node has not sent the site's snapshot key, and may be compromised: %w", err)
		}
	}
	return "", fmt.Errorf("open the snapshot key: %w", secrets.ErrNotRecipient)
}

func refusedError(format string, args ...any) error {
	return &api.ExitError{Code: api.ExitRefused, Err: fmt.Errorf(format, args...)}
}

// SaveSite writes the site file for s, named after the site. The file is indented, for Git. It refuses a file that
// [Config.Site] could not read, because one such file stops every command on the fleet.
func (cfg Config) SaveSite(s api.Site) error {
	name := s.Name
	if !roles.IsLabel(name) {
		return fmt.Errorf("save site %.64q: invalid name", name)
	}
	s.Name = ""
	var text bytes.Buffer
	if err := api.WriteJSON(&text, s); err != nil {
		return err
	}
	if _, err := api.ParseSite(text.Bytes()); err != nil {
		return fmt.Errorf("save site %s: %w", name, err)
	}
	return cfg.WriteFile(SiteFile(name), text.Bytes(), 0o600)
}

// Sites returns the names of all saved sites. It ignores hidden files, which Git repositories and editors have.
func (cfg Config) Sites() (names []string) {
	dir, err := cfg.Path(PinsDir)
	if err != nil {
		return nil
	}
	files, _ := os.ReadDir(dir) // it does not exist before the first login
	for _, file := range files {
		if name, isJSON := strings.CutSuffix(file.Name(), ".json"); isJSON && !strings.HasPrefix(name, ".") {
			names = append(names, name)
		}
	}
	return names
}
