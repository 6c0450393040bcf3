package fleet

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/config/tree"
)

// maxValueLength limits a value in a [Change], in characters.
const maxValueLength = 2000

// Change is a value, or an item of a list, that differs. It has no secret.
type Change struct {
	Path string `json:"path"`
	// Old is empty if the value is added, and New if it is removed.
	Old string `json:"old,omitempty"`
	New string `json:"new,omitempty"`
	// Caution is set if the change can weaken security, or cannot be undone.
	Caution string `json:"caution,omitempty"`
}

// String returns one line, which starts with "!" if there is a caution.
func (c Change) String() string {
	text := fmt.Sprintf("~ %s: %s -> %s", c.Path, c.Old, c.New)
	if c.Old == "" {
		text = fmt.Sprintf("+ %s: %s", c.Path, c.New)
	} else if c.New == "" {
		text = fmt.Sprintf("- %s: %s", c.Path, c.Old)
	}
	if c.Caution != "" {
		return fmt.Sprintf("! %s (%s)", text, c.Caution)
	}
	return "  " + text
}

func (c *Change) addCaution(caution string) {
	if c.Caution != "" && caution != "" {
		caution += "; "
	}
	c.Caution = caution + c.Caution
}

// Diff returns the changes between two states of a site, sorted by path. Either may be zero.
func Diff(before, after Desired) (all []Change) {
	was := leaves(before.root)
	is := leaves(after.root)
	for _, path := range keysOf(was, is) {
		changes := diffLeaf(path, was[path], is[path])
		for i, c := range changes {
			changes[i].addCaution(cautionFor(c, before, after))
		}
		all = append(all, changes...)
	}
	return all
}

func diffLeaf(path string, was, is leaf) []Change {
	if was.Node != nil && is.Node != nil && format(was.Node) == format(is.Node) {
		return nil
	}
	isListOrAbsent := func(l leaf) bool { return l.Node == nil || l.Kind == tree.List }
	if isListOrAbsent(was) && isListOrAbsent(is) {
		if changes := diffItems(path, was, is); len(changes) > 0 { // otherwise only the order differs
			return changes
		}
	}
	// A secret that has moved between a plain and an encrypted file is hidden on both sides.
	isExposed := countCiphertext(was.Node) > countCiphertext(is.Node)
	c := Change{Path: path}
	if is.Node != nil {
		c = addition(path, is.Node, is.redacted(path, isExposed))
	}
	if was.Node != nil {
		c.Old = display(path, was.redacted(path, holdsEncrypted(is.Node)))
	}
	if isExposed && !is.IsNull() {
		c.Caution = "no longer encrypted"
	}
	return []Change{c}
}

// addition returns the change that adds value, of which shown is the redacted copy. A branch's author can make any text
// look like a secret, so it is marked if a plain part is not shown.
func addition(path string, value, shown *tree.Node) Change {
	c := Change{Path: path, New: display(path, shown)}
	isShown := func(a, b *tree.Node) bool { return a.Encrypted || a.Kind != tree.Scalar || a.Text == b.Text }
	isWhole := slices.EqualFunc(slices.Collect(value.All()), slices.Collect(shown.All()), isShown)
	if !isWhole || len(c.New) > maxValueLength {
		c.Caution = "not encrypted, but not shown in full: read the file"
	}
	return c
}

// diffItems returns a change for each item that only one of two lists has.
func diffItems(path string, was, is leaf) (all []Change) {
	onlyIn := func(list, other leaf) (added []Change) {
		if list.Node == nil {
			return nil
		}
		unmatched := map[string]int{}
		for _, item := range items(other.Node) {
			unmatched[format(item)]++
		}
		redacted := list.redacted(path, countCiphertext(other.Node) > countCiphertext(list.Node))
		for i, item := range list.Items {
			text := format(item)
			unmatched[text]--
			if unmatched[text] < 0 {
				added = append(added, addition(path, item, redacted.Items[i]))
			}
		}
		return added
	}
	for _, c := range onlyIn(was, is) {
		all = append(all, Change{Path: path, Old: c.New})
	}
	return append(all, onlyIn(is, was)...)
}

func countCiphertext(root *tree.Node) (count int) {
	for n := range root.All() {
		if n.IsCiphertext() {
			count++
		}
	}
	return count
}

// taggedRelease matches NAME:TAG@DIGEST.
var taggedRelease = regexp.MustCompile(`^([\w/.:-]+):([\w.-]+)(@sha256:[0-9a-f]{12})[0-9a-f]{52}$`)

func display(path string, n *tree.Node) string {
	text := format(n)
	if path == pathRelease {
		text = taggedRelease.ReplaceAllString(text, "$2 ($1$3)")
	}
	return shorten(text, maxValueLength)
}

// privilegedBlocks can run a command as root, or decide whose code a node runs.
var privilegedBlocks = []string{"ca_certs", "config_url", "install", "k3s", "k3s-agent", "runcmd", "stages", "write_files"}

// ordinarySettings cannot weaken a site's security. All others are marked, so that a new key is never forgotten.
var ordinarySettings = []string{
	pathValues, "applications.values_omitted", pathRelease, pathRingWait,
	"hostname", "kubevip.eip", "kubevip.enable", "notify.events",
	"p2p.auto.ha.enable", "p2p.auto.ha.master_nodes", "p2p.failover_after", "p2p.loglevel", "p2p.masters",
	"p2p.minimum_nodes", "p2p.replace_after", "upgrade.drain_timeout", "upgrade.health_deadline", "upgrade.limit_rate",
	"upgrade.max_unavailable", "upgrade.on_failure", "upgrade.soak", "upgrade.tries", "upgrade.wait_for", "upgrade.window",
}

const cautionDefault = "can weaken security"

func cautionFor(c Change, before, after Desired) string {
	if block, _, _ := strings.Cut(c.Path, "."); slices.Contains(privilegedBlocks, block) {
		return "acts as root on the nodes"
	}
	if strings.HasPrefix(c.Path, "nodes.") {
		return "can drain a node, or make a machine a master"
	}
	switch c.Path {
	case pathUsers:
		isRemoved := func(u api.User) bool { return !after.HasUser(u.ID) && strings.Contains(c.Old, u.ID) }
		if len(after.Users) > 0 && slices.ContainsFunc(before.Users, isRemoved) {
			return "cannot be undone: no revert restores a removed user"
		}
		return "decides who manages the site"
	case pathSigningKeys:
		if revokesSigningKey(before.root, after.root) {
			return "cannot be undone: a key that leaves the list is revoked"
		}
		return "decides who can publish releases"
	case "cosign", "upgrade.follow":
		return "decides who can publish releases"
	case "p2p.relays", "p2p.witness":
		return "decides which servers the site depends on"
	case "p2p.trusted_networks":
		return "decides who can reach the pods"
	case "p2p.join", "users", "ssh_authorized_keys":
		return "decides who can join or log in"
	case "p2p.masters", "p2p.auto.ha.enable", "p2p.auto.ha.master_nodes":
		if before.root != nil && !usesEtcd(before.root) && usesEtcd(after.root) {
			return "cannot be undone: the datastore moves from SQLite to etcd"
		}
	}
	if slices.ContainsFunc(ordinarySettings, func(key string) bool { return strings.HasPrefix(c.Path+".", key+".") }) {
		return ""
	}
	return cautionDefault
}

// revokesSigningKey reports whether a key leaves the list. A site keeps its keys if none is left.
func revokesSigningKey(before, after *tree.Node) bool {
	remaining := items(after.Get(pathSigningKeys))
	return len(remaining) > 0 && slices.ContainsFunc(items(before.Get(pathSigningKeys)), func(old *tree.Node) bool {
		return !slices.ContainsFunc(remaining, func(n *tree.Node) bool { return strings.Contains(n.Text, strings.TrimSpace(old.Text)) })
	})
}

func usesEtcd(root *tree.Node) bool {
	p2p := root.Get("p2p")
	ha := p2p.Get("auto").Get("ha")
	masters, _ := strconv.Atoi(field(p2p, "masters")) // each of these may be absent
	additional, _ := strconv.Atoi(field(ha, "master_nodes"))
	isEnabled, _ := tree.ParseBool(field(ha, "enable"))
	return masters > 1 || additional > 0 || isEnabled
}
