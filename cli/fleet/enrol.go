package fleet

import (
	"bytes"
	"context"
	"encoding/csv"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/remote"
	"github.com/muster-edge/muster/config/tree"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/p2p/token"
	"github.com/muster-edge/muster/p2p/witness"
	"github.com/muster-edge/muster/roles"
)

// ParseCSV parses a list of sites. The header is "name", followed by the keys of labels. An empty cell sets no label.
func ParseCSV(text []byte) (all []api.Site, _ error) {
	reader := csv.NewReader(bytes.NewReader(bytes.TrimPrefix(text, []byte("\ufeff")))) // spreadsheets add a BOM
	records, err := reader.ReadAll()
	if err != nil {
		return nil, err
	}
	for _, record := range records {
		for i := range record {
			record[i] = strings.TrimSpace(record[i])
		}
	}
	switch {
	case len(records) > 0 && records[0][0] != "name": // not quoted, because the wrong file may hold a token
		return nil, errors.New(`the header must start with "name", in lower case, and use commas, as in "name,region"`)
	case len(records) < 2:
		return nil, errors.New("there are no sites; expected a header and one row per site")
	}
	keys, seen := records[0][1:], map[string]bool{}
	if len(slices.Compact(slices.Sorted(slices.Values(keys)))) < len(keys) {
		return nil, errors.New("the header lists a label twice")
	}
	for row, record := range records[1:] {
		site := api.Site{Version: api.SiteVersion, Name: record[0], Members: []api.SiteMember{}, Labels: map[string]string{}}
		for i, value := range record[1:] {
			if value == "" {
				continue
			}
			if _, err := labels.ValidatedSelectorFromSet(labels.Set{keys[i]: value}); err != nil {
				return nil, fmt.Errorf("row %d: invalid label %.64q=%.64q; as in Kubernetes, use at most 63 letters, "+
					"digits and inner hyphens, underscores or dots", row+2, keys[i], value)
			}
			site.Labels[keys[i]] = value
		}
		switch {
		case site.Name == All:
			return nil, fmt.Errorf("row %d: the name %s is reserved for the selector", row+2, All)
		case !roles.IsLabel(site.Name):
			return nil, fmt.Errorf("row %d: invalid name %.64q; use lower-case letters, digits and inner hyphens",
				row+2, site.Name)
		case seen[site.Name]:
			return nil, fmt.Errorf("row %d: %s is listed twice", row+2, site.Name)
		}
		seen[site.Name], all = true, append(all, site)
	}
	return all, nil
}

// Enrol adds the sites that have no site file, and returns them. Each gets a new token, and an installation file in
// out/NAME.yaml. The other sites only get their labels replaced. It can be repeated after an interruption.
func (d *Directory) Enrol(ctx context.Context, sites []api.Site, out string) (added []Desired, _ error) {
	var fresh, relabelled []api.Site
	for _, site := range sites {
		switch existing, err := d.config.Site(site.Name); {
		case errors.Is(err, remote.ErrNoSite):
			fresh = append(fresh, site)
		case err != nil:
			return nil, fmt.Errorf("add site %s: %w", site.Name, err)
		case !maps.Equal(existing.Labels, site.Labels):
			existing.Labels = site.Labels
			relabelled = append(relabelled, existing)
		}
	}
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
	for _, site := range relabelled {
		if err := d.config.SaveSite(site); err != nil {
			return nil, err
		}
	}
	return added, nil
}

// publicRelays returns the relays for a new site's file. It fails if no admin would be able to reach the site.
func (s Desired) publicRelays() (public []string, _ error) {
	switch {
	case len(s.relays) == 0:
		return nil, errors.New("the p2p block has no relays, so nobody could reach the site. " +
			"Add the line that `muster relay` prints")
	case len(s.Admins()) == 0:
		return nil, errors.New("p2p.users has no admin, so nobody could manage the site. " +
			"Add `users: [{name: NAME, role: admin, key: KEY}]`, with the key that `muster login` prints")
	}
	for _, line := range s.relays {
		spec, err := witness.ParseRelaySpec(line)
		if err != nil {
			return nil, fmt.Errorf("p2p.relays: %w", err)
		}
		public = append(public, spec.Public())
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
	text, err := durable.ReadFileLimit(file, maxFileSize)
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
