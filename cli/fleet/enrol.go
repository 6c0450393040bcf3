package fleet

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/remote"
	"github.com/muster-edge/muster/config/tree"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/p2p/token"
	"github.com/muster-edge/muster/p2p/witness"
)

// Enrol adds the listed sites that have no site file, and returns them. Each gets a new token, and an installation file
// in out/NAME.yaml. It can be repeated after an interruption.
func (d *Directory) Enrol(ctx context.Context, out string) (added []Desired, _ error) {
	fresh := slices.DeleteFunc(d.Sites(), hasSiteFile)
	added, err := d.Render(ctx, fresh...)
	if err != nil {
		return nil, err
	}
	for i, s := range added {
		if added[i].Site.Relays, err = s.publicRelays(); err != nil {
			return nil, api.UsageError(fmt.Errorf("site %s: %w", s.Site.Name, err))
		}
	}
	if err := makeSecretDir(out); err != nil {
		return nil, err
	}
	for _, s := range added {
		if err := d.addSite(s, filepath.Join(out, s.Site.Name+plainSuffix)); err != nil {
			return nil, fmt.Errorf("add site %s: %w", s.Site.Name, err)
		}
	}
	return added, nil
}

// publicRelays returns the relays for a new site's file. It fails if no admin would be able to reach the site.
func (s Desired) publicRelays() (public []string, _ error) {
	relays := items(s.root.Get("p2p").Get("relays"))
	switch {
	case len(relays) == 0:
		return nil, errors.New("the p2p block has no relays, so nobody could reach the site. " +
			"Add the line that `muster relay add` prints")
	case len(s.Admins()) == 0:
		return nil, errors.New("p2p.users has no admin, so nobody could manage the site. " +
			"Add `users: [{name: NAME, role: admin, key: KEY}]`, with the key that `muster login` prints")
	}
	for _, line := range relays {
		spec, err := witness.ParseRelaySpec(line.Text)
		if err != nil {
			return nil, fmt.Errorf("p2p.relays: %w", err)
		}
		public = append(public, spec.String())
	}
	return public, nil
}

// makeSecretDir creates the directory for the installation files. It is often next to the fleet directory, so a new one
// tells Git to ignore it.
func makeSecretDir(dir string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	if files, err := os.ReadDir(dir); err != nil || len(files) > 0 {
		return err
	}
	return durable.WriteFile(filepath.Join(dir, ".gitignore"), []byte("*\n"), 0o600)
}

// addSite keeps the token of an installation file from an earlier run, which may already be on a machine.
func (d *Directory) addSite(s Desired, file string) error {
	own, err := readInstallationToken(file, s.Site.Name)
	if errors.Is(err, fs.ErrNotExist) {
		own, err = token.Generate(token.Options{Name: s.Site.Name})
	}
	if err != nil {
		return err
	}
	if d.IsDenied(string(own.SiteKey())) {
		return fmt.Errorf("%s has the token of a site that was removed; delete it", file)
	}
	text, err := s.InstallationFile(own, true)
	if err != nil {
		return err
	}
	if err := durable.WriteFile(file, text, 0o600); err != nil {
		return err
	}
	return d.saveSite(s, own)
}

func readInstallationToken(file, site string) (token.Token, error) {
	text, err := durable.ReadFileLimit(file, remote.MaxFileSize)
	if err != nil {
		return token.Token{}, err
	}
	if line := tree.Read(file, text, new(tree.Report)).Get("p2p").Get("network_token"); line != nil {
		if own, err := token.Parse(line.Text); err == nil && own.Name() == site {
			return own, nil
		}
	}
	return token.Token{}, fmt.Errorf("%s exists with other content; remove it or choose another directory", file)
}
