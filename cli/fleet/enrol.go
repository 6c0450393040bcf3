package fleet

import (
	"bytes"
	"encoding/csv"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"gopkg.in/yaml.v3"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/remote"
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

// Base is the cloud-config that all sites share.
type Base struct {
	// Added holds the lines that [ParseBase] has added to the p2p block, without their indentation.
	Added []string

	text   string
	relays []string // public specs
	users  []baseUser
}

type baseUser struct{ Role, Key string }

// HasUser reports whether p2p.users lists the key.
func (b Base) HasUser(key string) bool {
	return slices.ContainsFunc(b.users, func(u baseUser) bool { return u.Key == key })
}

// HasAdmin reports whether p2p.users lists an admin.
func (b Base) HasAdmin() bool {
	return slices.ContainsFunc(b.users, func(u baseUser) bool { return u.Role == string(roles.LevelAdmin) })
}

// cloudConfig holds the keys that enrolment reads. Package config builds only on Linux.
type cloudConfig struct {
	Token string `yaml:"p2p.network_token"`
	P2P   struct {
		Token  string `yaml:"network_token"`
		Relays []string
		Users  []baseUser
	}
}

// ParseBase checks that a cloud-config has no token, and that users will be able to reach its sites. It adds
// the settings for a fleet that the cloud-config does not set itself.
func ParseBase(text string) (Base, error) {
	base := Base{text: text}
	var plain, extended cloudConfig
	switch {
	case yaml.Unmarshal([]byte(text), &plain) != nil: // the error may quote a secret
		return base, errors.New("not a valid cloud-config")
	case plain.Token != "" || plain.P2P.Token != "":
		return base, errors.New("remove p2p.network_token, because each site gets its own")
	case len(plain.P2P.Relays) == 0:
		return base, errors.New("the p2p block has no relays, so nobody could reach the sites. " +
			"Add the line that `muster relay` prints")
	case len(plain.P2P.Users) == 0:
		return base, errors.New("the p2p block has no users, so nobody could reach the sites. " +
			"Add `users: [{name: NAME, role: admin, key: KEY}]`, with the key that `muster login` prints")
	case yaml.Unmarshal(base.withToken("x"), &extended) != nil || extended.Token != "x":
		return base, errors.New("cannot append the token; use a single YAML document in block style")
	}
	base.users = plain.P2P.Users
	for _, line := range plain.P2P.Relays {
		spec, err := witness.ParseRelaySpec(line)
		if err != nil {
			return base, fmt.Errorf("p2p.relays: %w", err)
		}
		base.relays = append(base.relays, spec.Public())
	}
	return base, base.addDefaults()
}

// fleetDefaults are the lines of the p2p block that a fleet's sites get, unless the base sets one of the keys.
var fleetDefaults = []struct {
	line string
	keys []string
}{
	// Users come through relays, so the public DHT would only help a token holder to find the site.
	{"disable_dht: true", []string{"disable_dht", "dht_enabled", "dht_bootstrap"}},
}

// addDefaults inserts the missing fleetDefaults at the start of the p2p block, and keeps the rest of the text as it is.
func (b *Base) addDefaults() error {
	var root struct {
		P2P    yaml.Node
		Dotted map[string]any `yaml:",inline"`
	}
	var block map[string]any
	if yaml.Unmarshal([]byte(b.text), &root) != nil || root.P2P.Decode(&block) != nil { // the errors may quote a secret
		return errors.New("not a valid cloud-config")
	}
	isSet := func(key string) bool {
		_, nested := block[key]
		_, dotted := root.Dotted["p2p."+key]
		return nested || dotted
	}
	for _, d := range fleetDefaults {
		if !slices.ContainsFunc(d.keys, isSet) {
			b.Added = append(b.Added, d.line)
		}
	}
	if len(b.Added) == 0 {
		return nil
	}
	lines := strings.SplitAfter(b.text, "\n")
	isBlockStyle := root.P2P.Kind == yaml.MappingNode && root.P2P.Style&yaml.FlowStyle == 0
	if !isBlockStyle || root.P2P.Content[0].Line > len(lines) { // YAML has other line breaks too
		return fmt.Errorf("cannot extend the p2p block; add `%s` to it", strings.Join(b.Added, "` and `"))
	}
	first := root.P2P.Content[0]
	for i, line := range b.Added {
		lines = slices.Insert(lines, first.Line-1+i, strings.Repeat(" ", first.Column-1)+line+"\n")
	}
	b.text = strings.Join(lines, "")
	return nil
}

// withToken appends one line. Nodes remove that line again, so every site's configuration equals the base.
func (b Base) withToken(text string) []byte {
	return []byte(strings.TrimSuffix(b.text, "\n") + "\np2p.network_token: " + text + "\n")
}

// Enrolment is the result of [Enrol].
type Enrolment struct {
	// Added counts the new sites.
	Added int
	// Outdated names the known sites whose cloud-config in the directory differs from the base.
	Outdated []string
}

// Enrol writes a cloud-config with a new token to dir/NAME.yaml for each site that has no site file, and then its site
// file. Existing sites only get their labels replaced. It can be repeated after an interruption.
func Enrol(cfg remote.Config, sites []api.Site, base Base, dir string) (result Enrolment, _ error) {
	if err := makeSecretDir(dir); err != nil {
		return result, err
	}
	for _, site := range sites {
		file := filepath.Join(dir, site.Name+".yaml")
		existing, err := cfg.Site(site.Name)
		switch {
		case errors.Is(err, remote.ErrNoSite):
			if err = addSite(cfg, site, base, file); err == nil {
				result.Added++
			}
		case err == nil:
			if _, err := base.readToken(file, site.Name); err != nil && !errors.Is(err, fs.ErrNotExist) {
				result.Outdated = append(result.Outdated, site.Name)
			}
			if !maps.Equal(existing.Labels, site.Labels) {
				existing.Labels = site.Labels
				err = cfg.SaveSite(existing)
			}
		}
		if err != nil {
			return result, fmt.Errorf("add site %s: %w", site.Name, err)
		}
	}
	return result, nil
}

// makeSecretDir creates the directory for the cloud-configs. It is often next to the site files, so a new one tells Git
// to ignore it.
func makeSecretDir(dir string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	if files, err := os.ReadDir(dir); err != nil || len(files) > 0 {
		return err
	}
	return durable.WriteFile(filepath.Join(dir, ".gitignore"), []byte("*\n"), 0o600)
}

// addSite reuses a cloud-config from an earlier run, which may already be on a machine.
func addSite(cfg remote.Config, site api.Site, base Base, file string) error {
	own, err := base.readToken(file, site.Name)
	if errors.Is(err, fs.ErrNotExist) {
		if own, err = token.Generate(token.Options{Name: site.Name}); err == nil {
			err = durable.WriteFile(file, base.withToken(own.Encode()), 0o600)
		}
	}
	if err != nil {
		return err
	}
	site.Key, site.Relays = string(own.SiteKey()), base.relays
	return cfg.SaveSite(site)
}

// readToken returns the token in a site's cloud-config. It fails unless the file is the base with that token.
func (b Base) readToken(file, site string) (token.Token, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return token.Token{}, err
	}
	var written cloudConfig
	_ = yaml.Unmarshal(text, &written) // an invalid file has no token
	own, err := token.Parse(written.Token)
	if err != nil || own.Name() != site || !bytes.Equal(text, b.withToken(written.Token)) {
		return token.Token{}, fmt.Errorf("%s exists with other content; remove it or choose another directory", file)
	}
	return own, nil
}
