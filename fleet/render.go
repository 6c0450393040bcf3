package fleet

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"

	"go.yaml.in/yaml/v3"
	"golang.org/x/sync/errgroup"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/tree"
	"github.com/muster-edge/muster/p2p/token"
	"github.com/muster-edge/muster/roles"
)

// maxParallelRenders limits the sops processes that run at once.
const maxParallelRenders = 8

// Desired is what the directory says about one site.
type Desired struct {
	Site api.Site
	// Text is the site's cloud-config. It has secrets, but no token. [Directory.Stored] leaves it empty.
	Text string
	// Digest is the SHA-256 of the site's merged files as they are stored, in hexadecimal digits. It covers their
	// ciphertext, so nobody can test a guess at an encrypted value against it.
	Digest string
	// Users is p2p.users, without the denied keys.
	Users []api.User

	root *tree.Node // the merged files, which are decrypted if Text is set
}

// HasUser reports whether the site's users have a key.
func (s Desired) HasUser(key string) bool { return hasUser(s.Users, key) }

func hasUser(users []api.User, key string) bool {
	return slices.ContainsFunc(users, func(u api.User) bool { return u.ID == key })
}

// Admins returns the keys of the site's admins, sorted.
func (s Desired) Admins() (keys []string) {
	for _, u := range s.Users {
		if u.Role == roles.LevelAdmin {
			keys = append(keys, u.ID)
		}
	}
	slices.Sort(keys)
	return slices.Compact(keys)
}

// Stored returns the desired state of each site without its text, in the same order. It decrypts nothing and runs no
// program, so it is safe for a directory that nobody has reviewed. An error is a usage error that names the file.
func (d *Directory) Stored(sites ...api.Site) ([]Desired, error) {
	return d.forSites(sites, func(site api.Site) (Desired, error) {
		desired, err := d.stored(site)
		if err != nil {
			return desired, err
		}
		return desired, validateStored(desired.root)
	})
}

// StoredOrBare is [Directory.Stored], but also serves a directory that has only site files.
func (d *Directory) StoredOrBare(sites ...api.Site) (all []Desired, _ error) {
	if d.HasBase() {
		return d.Stored(sites...)
	}
	for _, site := range sites {
		all = append(all, Desired{Site: site})
	}
	return all, nil
}

// Render is like [Directory.Stored], but decrypts the files and sets the texts. The same files always give the same text.
func (d *Directory) Render(ctx context.Context, sites ...api.Site) ([]Desired, error) {
	all, err := d.forSites(sites, func(site api.Site) (Desired, error) { return d.render(ctx, site) })
	return all, cmp.Or(ctx.Err(), err)
}

func (d *Directory) forSites(sites []api.Site, load func(api.Site) (Desired, error)) ([]Desired, error) {
	if err := d.checkLayout(); err != nil {
		return nil, api.UsageError(err)
	}
	all, errs := make([]Desired, len(sites)), make([]error, len(sites))
	var group errgroup.Group
	group.SetLimit(maxParallelRenders)
	for i, site := range sites {
		group.Go(func() error {
			all[i], errs[i] = load(site)
			return errs[i]
		})
		if i == 0 && group.Wait() != nil { // the first runs alone, because sops may ask for a passphrase
			break
		}
	}
	if group.Wait() == nil {
		return all, nil
	}
	first := slices.IndexFunc(errs, func(err error) bool { return err != nil })
	return nil, api.UsageError(fmt.Errorf("site %s: %w", sites[first].Name, errs[first]))
}

// stored merges a site's files as they are stored, and does not validate the result.
func (d *Directory) stored(site api.Site) (Desired, error) {
	desired, err := d.merge(site, (*sourceFile).stored)
	if err != nil {
		return desired, err
	}
	text, err := encode(desired.root)
	desired.Digest = fmt.Sprintf("%x", sha256.Sum256(text))
	return desired, err
}

func (d *Directory) render(ctx context.Context, site api.Site) (Desired, error) {
	stored, err := d.stored(site)
	if err != nil {
		return stored, err
	}
	desired, err := d.merge(site, func(f *sourceFile) (*tree.Node, error) { return f.decrypted(ctx) })
	if err != nil {
		return desired, err
	}
	text, err := encode(desired.root)
	if err != nil {
		return desired, err
	}
	desired.Text = string(text)
	desired.Digest = stored.Digest
	return desired, validate(text, desired.root)
}

// validate checks a site's merged files, and the size of their text.
func validate(text []byte, root *tree.Node) error {
	if len(text) > api.MaxRequestSize {
		return fmt.Errorf("the merged configuration is larger than %d KB; put large files into the image", api.MaxRequestSize>>10)
	}
	err := config.CheckMerged(root)
	if invalid, ok := errors.AsType[*tree.InvalidError](err); ok {
		for i, problem := range invalid.Problems {
			invalid.Problems[i].Text = withoutSecrets(problem.Text, root)
		}
	}
	return err
}

// merge merges a site's files in the form that read returns.
func (d *Directory) merge(site api.Site, read func(*sourceFile) (*tree.Node, error)) (Desired, error) {
	site.Labels = d.inventory[site.Name].labels
	desired := Desired{Site: site}
	var levels [][]*tree.Node
	for _, names := range d.levels(site.Name) {
		var level []*tree.Node
		for _, name := range names {
			root, err := read(d.sources[name])
			if err != nil {
				return desired, err
			}
			level = append(level, root)
		}
		levels = append(levels, level)
	}
	var r tree.Report
	root := config.MergeOverlays(levels, &r)
	p2p := root.Get("p2p")
	desired.Users = d.allowedUsers(p2p.Get("users"))
	setSizeDefaults(p2p, site.Labels)
	if len(items(p2p.Get("relays"))) > 0 {
		setRemoteDefaults(p2p)
		setPodSecurityDefault(root)
	}
	desired.root = root.Sorted() // so that it does not depend on which file sets a key
	return desired, r.Err()
}

// setRemoteDefaults sets the defaults of a site that is managed through relays. Its token has passed through a factory.
func setRemoteDefaults(p2p *tree.Node) {
	// The public DHT would only help a token holder to find the site.
	isSet := func(key string) bool { return !p2p.Get(key).IsBlank() }
	if !slices.ContainsFunc([]string{"disable_dht", "dht_enabled", "dht_bootstrap"}, isSet) {
		p2p.Set("disable_dht", p2p.Origin, scalar("!!bool", "true"))
	}
	// No admin sees who plugs a machine into the site's LAN.
	if !isSet("join") {
		p2p.Set("join", p2p.Origin, scalar("!!str", string(roles.JoinApproval)))
	}
}

// setPodSecurityDefault gives a site with Kubernetes the same Pod Security Standard as `muster config init`.
func setPodSecurityDefault(root *tree.Node) {
	k3s := root.Get("k3s")
	if k3s.IsBlank() {
		k3s = &tree.Node{Kind: tree.Map}
	}
	isEnabled, _ := tree.ParseBool(cmp.Or(field(k3s, "enabled"), "true"))
	if isEnabled && k3s.Is(tree.Map) && k3s.Get("pod_security").IsBlank() {
		k3s.Set("pod_security", root.Origin, scalar("!!str", "baseline"))
		root.Set("k3s", root.Origin, k3s)
	}
}

// allowedUsers removes the denied keys from p2p.users, so that no revert adds one again, and returns the others.
func (d *Directory) allowedUsers(list *tree.Node) []api.User {
	if list == nil {
		return nil
	}
	list.Items = slices.DeleteFunc(list.Items, func(user *tree.Node) bool { return d.IsDenied(field(user, "key")) })
	return parseUsers(list)
}

func parseUsers(list *tree.Node) (users []api.User) {
	for _, user := range items(list) {
		users = append(users, api.User{
			ID: field(user, "key"), Name: field(user, "name"), Role: roles.AccessLevel(field(user, "role")),
		})
	}
	return users
}

// InstallationFile returns the cloud-config for a new machine of the site. It has the token, but none of the masters'
// secrets, which a master gets from the site or from `muster fleet apply`. Unless mayFound is set, the machine only
// joins.
func (s Desired) InstallationFile(own token.Token, mayFound bool) ([]byte, error) {
	root := s.root.Sorted()
	config.RemoveMasterSettings(root)
	p2p := tree.Merge(&tree.Node{Kind: tree.Map}, root.Get("p2p"))
	if !mayFound {
		p2p = p2p.Without("minimum_nodes")
		p2p.Set("join_only", root.Origin, scalar("!!bool", "true"))
	}
	p2p.Set("network_token", root.Origin, scalar("!!str", own.Encode()))
	root.Set("p2p", root.Origin, p2p)
	return encode(root)
}

func scalar(tag, text string) *tree.Node { return &tree.Node{Kind: tree.Scalar, Tag: tag, Text: text} }

// field returns the text of a map's key, or "" if there is none.
func field(n *tree.Node, key string) string {
	if value := n.Get(key); value != nil {
		return value.Text
	}
	return ""
}

// items returns the items of a list, or a single value that stands for one.
func items(n *tree.Node) []*tree.Node {
	switch {
	case n.IsBlank():
		return nil
	case n.Kind != tree.List:
		return []*tree.Node{n}
	}
	return n.Items
}

func encode(root *tree.Node) ([]byte, error) {
	text := bytes.NewBufferString("#cloud-config\n" + encryptedPathsComment(root))
	encoder := yaml.NewEncoder(text)
	encoder.SetIndent(2)
	if err := errors.Join(encoder.Encode(root.YAML()), encoder.Close()); err != nil {
		return nil, fmt.Errorf("encode the merged configuration: %w", err)
	}
	return text.Bytes(), nil
}
