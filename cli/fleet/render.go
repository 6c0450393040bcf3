package fleet

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"go.yaml.in/yaml/v3"
	"golang.org/x/sync/errgroup"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/config/tree"
	"github.com/muster-edge/muster/config/workerpart"
	"github.com/muster-edge/muster/p2p/token"
	"github.com/muster-edge/muster/roles"
)

// maxParallelRenders limits the sops processes that run at once.
const maxParallelRenders = 8

// Desired is what the directory says about one site.
type Desired struct {
	Site api.Site
	// Text is the site's cloud-config. It has secrets, but no token.
	Text string
	// Users is p2p.users, without the denied keys.
	Users []api.User

	relays []string // p2p.relays
	// hidesDiff is set if an encrypted file sets keys that the site may not recognise as secret, such as write_files.
	hidesDiff bool
}

// HasUser reports whether the site's users have a key.
func (s Desired) HasUser(key string) bool {
	return slices.ContainsFunc(s.Users, func(u api.User) bool { return u.ID == key })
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

// Render returns the desired state of each site, in the same order. The same files always give the same text. Unless
// ctx is done, an error is a usage error that names the file.
func (d *Directory) Render(ctx context.Context, sites ...api.Site) ([]Desired, error) {
	if !d.HasBase() {
		return nil, api.UsageError(fmt.Errorf("there is no %s. Create it with the cloud-config that all sites share, "+
			"or set $MUSTER_SITES to the fleet's directory", d.Path(baseName+plainSuffix)))
	}
	all, errs := make([]Desired, len(sites)), make([]error, len(sites))
	var group errgroup.Group
	group.SetLimit(maxParallelRenders)
	for i, site := range sites {
		group.Go(func() error {
			all[i], errs[i] = d.render(ctx, site)
			return errs[i]
		})
		if i == 0 && group.Wait() != nil { // the first runs alone, because sops may ask for a passphrase
			break
		}
	}
	if group.Wait() == nil || ctx.Err() != nil {
		return all, ctx.Err()
	}
	first := slices.IndexFunc(errs, func(err error) bool { return err != nil })
	return nil, api.UsageError(fmt.Errorf("site %s: %w", sites[first].Name, errs[first]))
}

// redactedBlocks are the blocks whose secrets a site always redacts in a diff.
var redactedBlocks = []string{"applications", "notify", "p2p"}

func (d *Directory) render(ctx context.Context, site api.Site) (Desired, error) {
	desired := Desired{Site: site}
	var levels [][]*tree.Node
	for _, names := range d.levels(site) {
		var level []*tree.Node
		for _, name := range names {
			f, err := d.load(ctx, name)
			if err != nil {
				return desired, err
			}
			isUnredacted := func(e tree.Entry) bool { return f.isEncrypted && !slices.Contains(redactedBlocks, e.Key) }
			desired.hidesDiff = desired.hidesDiff || slices.ContainsFunc(f.root.Entries, isUnredacted)
			level = append(level, f.root)
		}
		levels = append(levels, level)
	}
	var r tree.Report
	root := mergeLevels(levels, &r)
	if err := r.Err(); err != nil {
		return desired, err
	}
	p2p := root.Get("p2p")
	desired.Users, desired.relays = d.allowedUsers(p2p.Get("users")), scalars(p2p.Get("relays"))
	if len(desired.relays) > 0 {
		setRemoteDefaults(p2p)
	}
	root = root.Sorted()
	text, err := encode(root)
	if err != nil {
		return desired, err
	}
	desired.Text = string(text)
	return desired, d.validate(text, root)
}

// setRemoteDefaults sets the defaults of a site that is managed through relays. Its token has passed through a factory.
func setRemoteDefaults(p2p *tree.Node) {
	// The public DHT would only help a token holder to find the site.
	if setsDHT := cmp.Or(p2p.Get("disable_dht"), p2p.Get("dht_enabled"), p2p.Get("dht_bootstrap")) != nil; !setsDHT {
		p2p.Set("disable_dht", p2p.Origin, scalar("!!bool", "true"))
	}
	// No admin sees who plugs a machine into the site's LAN.
	if p2p.Get("join") == nil {
		p2p.Set("join", p2p.Origin, scalar("!!str", string(roles.JoinApproval)))
	}
}

// allowedUsers removes the denied keys from p2p.users, so that no revert adds one again, and returns the others.
func (d *Directory) allowedUsers(list *tree.Node) (users []api.User) {
	if list == nil {
		return nil
	}
	field := func(user *tree.Node, key string) string {
		if value := user.Get(key); value != nil {
			return value.Text
		}
		return ""
	}
	list.Items = slices.DeleteFunc(list.Items, func(user *tree.Node) bool { return d.IsDenied(field(user, "key")) })
	for _, user := range list.Items {
		users = append(users, api.User{
			ID: field(user, "key"), Name: field(user, "name"), Role: roles.AccessLevel(field(user, "role")),
		})
	}
	return users
}

// renderedName stands for the rendered text in an error whose place is in none of the files.
const renderedName = "the merged configuration"

// validate checks the text of root. Its errors point into the files, because nobody sees the text.
func (d *Directory) validate(text []byte, root *tree.Node) error {
	if len(text) > api.MaxRequestSize {
		return fmt.Errorf("%s is larger than %d KB; put large files into the image", renderedName, api.MaxRequestSize>>10)
	}
	if d.check == nil {
		return nil
	}
	err := d.check(renderedName, text)
	if invalid, ok := errors.AsType[*tree.InvalidError](err); ok {
		origins := map[tree.Origin]tree.Origin{}
		if rendered := tree.Read(renderedName, text, new(tree.Report)); rendered != nil {
			mapOrigins(rendered, root, origins)
		}
		for i, problem := range invalid.Problems {
			if origin := origins[problem.Origin]; !origin.IsDefault() {
				invalid.Problems[i].Origin = origin
			}
		}
	}
	return err
}

// InstallationFile returns the cloud-config for a new machine of the site. It has the token, but none of the masters'
// secrets, which a master gets from the site or from `muster sites apply`. Unless mayFound is set, the machine only
// joins.
func (s Desired) InstallationFile(own token.Token, mayFound bool) ([]byte, error) {
	root, err := parseSource(renderedName, []byte(s.Text))
	if err != nil {
		return nil, err
	}
	workerpart.Reduce(root)
	settings := &tree.Node{Kind: tree.Map}
	if !mayFound {
		settings.Set("minimum_nodes", root.Origin, &tree.Node{Kind: tree.Null, Text: "null"})
		settings.Set("join_only", root.Origin, scalar("!!bool", "true"))
	}
	settings.Set("network_token", root.Origin, scalar("!!str", own.Encode()))
	root.Set("p2p", root.Origin, merge(root.Get("p2p"), settings, nil))
	return encode(root)
}

func scalar(tag, text string) *tree.Node { return &tree.Node{Kind: tree.Scalar, Tag: tag, Text: text} }

// scalars returns the texts of a list, or of a single value that stands for one.
func scalars(n *tree.Node) (texts []string) {
	switch {
	case n.IsBlank():
		return nil
	case n.Kind == tree.Scalar:
		return []string{n.Text}
	}
	for _, item := range n.Items {
		texts = append(texts, item.Text)
	}
	return texts
}

func encode(root *tree.Node) ([]byte, error) {
	text := bytes.NewBufferString("#cloud-config\n")
	encoder := yaml.NewEncoder(text)
	encoder.SetIndent(2)
	if err := errors.Join(encoder.Encode(root.YAML()), encoder.Close()); err != nil {
		return nil, fmt.Errorf("encode %s: %w", renderedName, err)
	}
	return text.Bytes(), nil
}
