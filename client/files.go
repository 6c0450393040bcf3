package client

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/durable"
)

const (
	// PinsDir is where the fleet directory has the site files.
	PinsDir = "pins"
	// InventoryFile lists a fleet's sites.
	InventoryFile = "sites.csv"
	// MaxFileSize limits each file of the fleet directory, in bytes.
	MaxFileSize = api.MaxSiteFileSize
)

// SiteFile returns the name of a site's file in the fleet directory.
func SiteFile(site string) string { return PinsDir + "/" + site + ".json" }

// IsFleet reports whether the site files are those of a fleet. If in doubt it does, because a fleet's rules are stricter.
func (cfg Config) IsFleet() bool {
	_, err := os.Lstat(filepath.Join(cfg.SitesDir(), InventoryFile))
	return !errors.Is(err, fs.ErrNotExist)
}

// AcceptCommand returns the command that updates a site's pins.
func (cfg Config) AcceptCommand(site string) string {
	if cfg.IsFleet() {
		return "muster fleet accept " + site
	}
	return "muster --site " + site + " login"
}

// ReplaceCommand is like [Config.AcceptCommand], for a change that no pinned master confirms.
func (cfg Config) ReplaceCommand(site string) string {
	if cfg.IsFleet() {
		return cfg.AcceptCommand(site)
	}
	return cfg.AcceptCommand(site) + " --replace"
}

// ErrLink means that a name in the fleet directory is neither a regular file nor a directory.
var ErrLink = errors.New("symbolic links and special files are not allowed in a fleet directory. Replace it with a copy")

// Path returns the path of a slash-separated name in the fleet directory. The file need not exist.
//
// It fails with [ErrLink] if the path leads through a link, which anybody who can propose a commit could point at the
// user's key. [os.Root] would not do: it follows a link to .git, or to another site's secrets.
func (cfg Config) Path(name string) (string, error) {
	local, err := filepath.Localize(name)
	if err != nil {
		return "", fmt.Errorf("%.64q: %w", name, err)
	}
	path := cfg.SitesDir()
	for element := range strings.SplitSeq(local, string(filepath.Separator)) {
		path = filepath.Join(path, element)
		switch info, err := os.Lstat(path); {
		case errors.Is(err, fs.ErrNotExist):
		case err != nil:
			return "", err
		case !info.IsDir() && !info.Mode().IsRegular():
			return "", fmt.Errorf("%s: %w", path, ErrLink)
		}
	}
	return path, nil
}

// ReadFile reads a file of the fleet directory; see [Config.Path].
func (cfg Config) ReadFile(name string) ([]byte, error) {
	path, err := cfg.Path(name)
	if err != nil {
		return nil, err
	}
	return durable.ReadFileLimit(path, MaxFileSize)
}

// WriteFile atomically replaces a file of the fleet directory, unless it has this text; see [Config.Path]. It refuses
// a text that [Config.ReadFile] would, because one unreadable file stops the commands for all sites.
func (cfg Config) WriteFile(name string, text []byte, perm fs.FileMode) error {
	if len(text) > MaxFileSize {
		return fmt.Errorf("%s would be larger than %d KB", name, MaxFileSize>>10)
	}
	path, err := cfg.Path(name)
	if err != nil {
		return err
	}
	if old, err := durable.ReadFileLimit(path, MaxFileSize); err == nil && bytes.Equal(old, text) {
		return nil
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return durable.WriteFile(path, text, perm)
}
