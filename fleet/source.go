package fleet

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/tree"
	"github.com/muster-edge/muster/internal/sops"
)

// sourceFile is the base file or an overlay. It is parsed and decrypted at most once. Its trees have no dotted keys, and
// must not be changed.
type sourceFile struct {
	name string
	text []byte

	parsing, decryption parseResult
	metadata            *tree.Node // of SOPS, or nil for a plain file; set by parsing
}

type parseResult struct {
	once sync.Once
	root *tree.Node
	err  error
}

func (r *parseResult) get(parse func() (*tree.Node, error)) (*tree.Node, error) {
	r.once.Do(func() { r.root, r.err = parse() })
	return r.root, r.err
}

// stored returns the file's settings with their ciphertext. SOPS encrypts only values, so all keys are there.
func (f *sourceFile) stored() (*tree.Node, error) {
	return f.parsing.get(func() (*tree.Node, error) {
		root, err := parseSource(f.name, f.text)
		if err != nil {
			return nil, err
		}
		var r tree.Report
		f.metadata = root.Get("sops")
		switch {
		case f.metadata != nil:
			root = root.Without("sops")
			markCiphertext(root)
		case strings.HasSuffix(f.name, sopsSuffix):
			return nil, fmt.Errorf("%s is not encrypted. Run `sops encrypt --in-place` on it before you commit it", f.name)
		default:
			tree.RejectCiphertext(root, &r)
		}
		for _, key := range []string{"users", "relays"} {
			if list := root.Get("p2p").Get(key); holdsEncrypted(list) {
				r.Errorf(list.Origin, "p2p."+key, "must not be encrypted, because a reviewer must see who is trusted. "+
					"The keys are public, so move them to a plain file")
			}
		}
		return root, r.Err()
	})
}

// recipients describes the keys and key servers that the file is encrypted for. SOPS does not authenticate that list, but
// it calls those servers, and encrypts for those keys in the next rotation.
func (f *sourceFile) recipients() (all []string) {
	if _, err := f.stored(); err != nil {
		return nil
	}
	for n := range f.metadata.All() {
		for _, item := range n.Items {
			if !slices.Contains(items(f.metadata.Get("key_groups")), item) { // a group has lists of its own
				all = append(all, format(item.Without("enc").Without("created_at")))
			}
		}
	}
	return all
}

// markCiphertext marks the encrypted values, and removes the items that SOPS makes of the comments in a list.
func markCiphertext(root *tree.Node) {
	isComment := func(n *tree.Node) bool { return n.IsCiphertext() && strings.HasSuffix(n.Text, ",type:comment]") }
	for n := range root.All() {
		n.Encrypted = n.IsCiphertext()
		n.Items = slices.DeleteFunc(n.Items, isComment)
	}
}

func holdsEncrypted(root *tree.Node) bool {
	for n := range root.All() {
		if n.Encrypted {
			return true
		}
	}
	return false
}

// decrypted returns the stored settings, with plain text in place of the ciphertext. It takes nothing else from sops, so
// no key can reach a site that a reviewer has not seen.
func (f *sourceFile) decrypted(ctx context.Context) (*tree.Node, error) {
	return f.decryption.get(func() (*tree.Node, error) {
		stored, err := f.stored()
		if err != nil || f.metadata == nil {
			return stored, err
		}
		text, err := sops.Decrypt(ctx, f.text)
		if err != nil {
			return nil, fmt.Errorf("decrypt %s: %w", f.name, err)
		}
		plain, err := parseSource(f.name, text)
		if err != nil {
			return nil, err
		}
		root := stored.Sorted()
		fillIn(root, plain)
		var r tree.Report
		tree.RejectCiphertext(root, &r)
		return root, r.Err()
	})
}

// fillIn replaces each encrypted value of stored with the scalar that plain has in the same place.
func fillIn(stored, plain *tree.Node) {
	if stored.Encrypted && plain.Is(tree.Scalar) {
		origin := stored.Origin
		*stored = *plain
		stored.Origin = origin
		stored.Encrypted = true
	}
	for _, e := range stored.Entries {
		fillIn(e.Value, plain.Get(e.Key))
	}
	if plain.Is(tree.List) && len(plain.Items) == len(stored.Items) {
		for i, item := range stored.Items {
			fillIn(item, plain.Items[i])
		}
	}
}

// parseSource parses a base file or an overlay. It needs no header, because SOPS encrypts comments.
func parseSource(name string, text []byte) (*tree.Node, error) {
	root, err := config.ParseOverlay(name, text)
	if token := root.Get("p2p").Get("network_token"); token != nil {
		return nil, fmt.Errorf("%s: p2p.network_token: remove this key, because each site gets its own token", token.Origin)
	}
	return root, err
}

// DescribeSecrets returns a line for each encrypted path, with the files that set it. It decrypts nothing.
func (d *Directory) DescribeSecrets() (lines []string) {
	filesOf := map[string][]string{}
	for _, name := range slices.Sorted(maps.Keys(d.sources)) {
		root, _ := d.sources[name].stored() // a malformed file has none
		for _, path := range encryptedPaths(root) {
			filesOf[path] = append(filesOf[path], name)
		}
	}
	for _, path := range slices.Sorted(maps.Keys(filesOf)) {
		lines = append(lines, path+" in "+JoinNames(filesOf[path]))
	}
	return lines
}

// DescribeRecipients names the users' keys in the SOPS rules, which are the lines with a user's name as their comment.
func (d *Directory) DescribeRecipients(users []api.User) string {
	rules, _ := d.config.ReadFile(sopsRulesFile) // a fleet need not use SOPS
	var all []string
	for _, u := range users {
		isOther := func(line string) bool { return !strings.HasSuffix(line, "# "+u.Name+`"`) }
		lines := strings.Join(slices.DeleteFunc(quotedLines(rules), isOther), ", ")
		all = append(all, cmp.Or(lines, "any key of "+cmp.Or(u.Name, u.ID)+" (no line has that name as its comment)"))
	}
	return strings.Join(all, ", ")
}
