package config

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"gopkg.in/yaml.v3"

	"github.com/muster-edge/muster/internal/config/steps"
	"github.com/muster-edge/muster/internal/config/template"
	"github.com/muster-edge/muster/internal/config/tree"
)

// decoder fills a Config from a tree, by the table.
type decoder struct {
	tree.Report
	config     *Config
	checkToken TokenChecker
	site       bool // all machines of a site get it, who have the keys of ofMachine and ofEntry themselves
}

// decode walks the whole tree and goes on after a mistake, so that an operator sees them together.
func (d *decoder) decode(root *tree.Node) {
	d.config.root = root
	steps.CheckExpansion(&d.Report, root)
	for _, e := range root.Entries {
		b := known.children[e.Key]
		switch {
		case b == nil:
			d.foreign(e)
		case b.field != nil:
			d.leaf(e.Key, b.field, e.Value)
		default:
			d.branch(e.Key, b, e.Value)
			if e.Key == "install" { // most of its keys are Kairos's
				d.otherBlock(e)
			}
		}
	}
}

// branch decodes a map whose keys are ours.
func (d *decoder) branch(path string, b *branch, n *tree.Node) {
	switch n.Kind {
	case tree.Null: // all its keys are commented out
		return
	case tree.Map:
	default:
		d.Refuse(n.Origin, path, "must be a map, and is %s", n.What())
		return
	}
	for _, e := range n.Entries {
		child := b.children[e.Key]
		if child == nil {
			d.unknown(path, b, e)
			continue
		}
		below := path + "." + e.Key
		if child.field != nil {
			d.leaf(below, child.field, e.Value)
		} else {
			d.branch(below, child, e.Value)
		}
	}
}

func (d *decoder) unknown(path string, b *branch, e tree.Entry) {
	if path == "install" { // otherBlock has them
		return
	}
	if strings.HasPrefix(path, "install.") || strings.HasPrefix(path, "upgrade.") {
		d.Warn(e.Origin, path+"."+tree.ShowKey(e.Key), "has no effect; what counts here is %s", strings.Join(b.names(), ", "))
		return
	}
	first, _, _ := strings.Cut(e.Key, ":") // a forgotten space joins key and value
	if meant, ok := tree.Nearest(first, b.names()); ok {
		d.Refuse(e.Origin, path+"."+tree.ShowKey(e.Key), "unknown key; did you mean %s?", meant)
		return
	}
	if elsewhere := d.elsewhere(e.Key); elsewhere != "" {
		d.Refuse(e.Origin, path+"."+tree.ShowKey(e.Key), "unknown key; did you mean %s?", elsewhere)
		return
	}
	if path == "ca_certs" { // cloud-init's block, which other programs read, too
		d.Warn(e.Origin, path+"."+tree.ShowKey(e.Key), "has no effect: only ca_certs.trusted has")
		return
	}
	d.Refuse(e.Origin, path+"."+tree.ShowKey(e.Key), "unknown key")
}

// elsewhere finds the one place where a key is known: create belongs under p2p.vpn.
func (d *decoder) elsewhere(key string) string {
	found := ""
	for _, f := range ours {
		at := strings.Index("."+f.Key+".", "."+key+".") // also a block, as p2p.auto.ha
		if at < 0 {
			continue
		}
		place := f.Key[:at+len(key)]
		if found != "" && found != place {
			return ""
		}
		found = place
	}
	return found
}

// leaf decodes one value of ours.
func (d *decoder) leaf(key string, f *Field, n *tree.Node) {
	if n.Kind == tree.Null || n.Kind == tree.Scalar && n.Text == "" { // the default, as in Kairos
		if f.Key == "p2p.network_token" {
			d.Refuse(n.Origin, key, "is empty; make one with: muster token generate")
		}
		return
	}
	before := len(d.Problems)
	if f.into == nil {
		if f.check != nil && n.Kind == tree.Scalar {
			d.checked(key, f, n)
		}
	} else {
		d.value(key, f, n)
	}
	if len(d.Problems) > before {
		return
	}
	d.config.origins[key] = n.Origin
	if f.NoEffect != "" {
		d.Warn(n.Origin, key, "has no effect: %s", f.NoEffect)
	}
	if f.NotYet != "" {
		d.Warn(n.Origin, key, "has no effect yet: %s", f.NotYet)
	}
}

func (d *decoder) value(key string, f *Field, n *tree.Node) {
	switch into := f.into(d.config).(type) {
	case *bool:
		on, ok := tree.Switch(n.Text)
		if ok && n.What() == "text" && n.Style == 0 { // Kairos's YAML takes yes, no, on and off, too
			*into = on
		} else if d.is(key, n, "!!bool", "true or false") {
			*into = on
		}
	case *int:
		if d.is(key, n, "!!int", "a whole number") {
			d.number(key, f, n, into)
		}
	case *time.Duration:
		d.duration(key, f, n, into)
	case *netip.Addr:
		if d.isText(key, n) {
			addr, err := netip.ParseAddr(n.Text)
			if err != nil || addr.Zone() != "" || addr.IsUnspecified() || addr.IsMulticast() {
				d.Refuse(n.Origin, key, "must be an IP address of one machine%s", tree.ShowValue(n.Text))
				return
			}
			*into = addr
		}
	case *Secret:
		if d.isText(key, n) && d.checked(key, f, n) && d.token(key, n) {
			*into = Secret(n.Text)
		}
	case *string:
		if d.isText(key, n) && d.checked(key, f, n) {
			*into = n.Text
		}
	case *[]string:
		*into = d.list(key, f, n)
	case *Args:
		*into = d.list(key, f, n)
	case *Env:
		*into = d.env(key, f, n)
	}
}

func (d *decoder) is(key string, n *tree.Node, tag, want string) bool {
	if n.Kind == tree.Scalar && n.Tag == tag {
		return true
	}
	if n.What() == "text" && n.Style&(yaml.DoubleQuotedStyle|yaml.SingleQuotedStyle) != 0 {
		d.Refuse(n.Origin, key, "must be %s, and is text; remove the quotes", want)
	} else {
		d.Refuse(n.Origin, key, "must be %s, and is %s", want, n.What())
	}
	return false
}

func (d *decoder) isText(key string, n *tree.Node) bool {
	switch {
	case n.Kind != tree.Scalar:
		d.Refuse(n.Origin, key, "must be text, and is %s", n.What())
	case n.Tag != "!!str":
		d.Refuse(n.Origin, key, "must be text, and YAML reads it as another type; put it in quotes")
	default:
		return true
	}
	return false
}

func (d *decoder) number(key string, f *Field, n *tree.Node, into *int) {
	var number int
	if err := n.YAML().Decode(&number); err != nil || number < f.Min || number > f.Max {
		d.Refuse(n.Origin, key, "must be a whole number from %d to %d%s", f.Min, f.Max, tree.ShowValue(n.Text))
		return
	}
	*into = number
}

func (d *decoder) duration(key string, f *Field, n *tree.Node, into *time.Duration) {
	if n.Kind != tree.Scalar {
		d.Refuse(n.Origin, key, "must be a duration such as 15m, and is %s", n.What())
		return
	}
	if _, err := strconv.ParseFloat(n.Text, 64); err == nil {
		d.Refuse(n.Origin, key, "must be a duration with a unit such as 15m%s", tree.ShowValue(n.Text))
		return
	}
	value, err := time.ParseDuration(n.Text)
	switch {
	case err != nil:
		d.Refuse(n.Origin, key, "must be a duration such as 90s, 15m or 2h%s", tree.ShowValue(n.Text))
	case value < f.least || value > f.most:
		d.Refuse(n.Origin, key, "must be a duration from %s to %s%s", short(f.least), short(f.most), tree.ShowValue(n.Text))
	default:
		*into = value
	}
}

// checked applies the field's choices and check to a text.
func (d *decoder) checked(key string, f *Field, n *tree.Node) bool {
	if len(f.Choices) > 0 && !slices.Contains(f.Choices, n.Text) {
		d.Refuse(n.Origin, key, "must be %s%s", oneOf(f.Choices), tree.ShowValue(n.Text))
		return false
	}
	if f.check == nil {
		return true
	}
	text := n.Text
	if f.template != nil && template.Is(text) {
		filled, err := f.template(text)
		if err != nil {
			d.Refuse(n.Origin, key, "%s", err)
			return false
		}
		if filled == "" { // the machine itself will see
			return true
		}
		text = filled
	}
	mistake := f.check(text)
	if mistake == "" {
		return true
	}
	if f.Secret || f.show != nil {
		d.Refuse(n.Origin, key, "%s", mistake)
	} else {
		d.Refuse(n.Origin, key, "%s%s", mistake, tree.ShowValue(n.Text))
	}
	return false
}

func oneOf(choices []string) string {
	var named []string
	for _, c := range choices {
		if c != "" {
			named = append(named, c)
		}
	}
	last := len(named) - 1
	return strings.Join(named[:last], ", ") + " or " + named[last]
}

// token asks the checker about the network token. What the checker says is shown, unless it shows the token.
func (d *decoder) token(key string, n *tree.Node) bool {
	if key != "p2p.network_token" {
		return true
	}
	text := strings.TrimSpace(n.Text)
	if text == "" {
		d.Refuse(n.Origin, key, "is empty; make one with: muster token generate")
		return false
	}
	if d.checkToken == nil {
		return true
	}
	err := d.checkToken(text)
	if err == nil {
		return true
	}
	reason, _, _ := strings.Cut(err.Error(), "\n")
	if shares(strings.ReplaceAll(reason, "muster1-", ""), text) { // with which all tokens begin
		reason = "is malformed"
	}
	d.Refuse(n.Origin, key, "%s", reason)
	return false
}

// shares reports whether two texts have a run of eight characters in common: enough of a token to be worth hiding, more
// than words have in common by chance.
func shares(message, secret string) bool {
	const run = 8
	if len(secret) < run {
		return strings.Contains(message, secret)
	}
	for i := 0; i+run <= len(message); i++ {
		if strings.Contains(secret, message[i:i+run]) {
			return true
		}
	}
	return false
}

// list decodes a list whose items are scalars of any type: "- --v=2" and "- 2" are both what the author wants to pass.
func (d *decoder) list(key string, f *Field, n *tree.Node) []string {
	all := n.Items
	switch {
	case n.Kind == tree.Scalar && f.orOne:
		all = []*tree.Node{n}
	case n.Kind != tree.List:
		hint := ""
		if n.Kind == tree.Scalar {
			hint = "; put [ ] around it"
		}
		d.Refuse(n.Origin, key, "must be a list, and is %s%s", n.What(), hint)
		return nil
	}
	items := make([]string, 0, len(all))
	for i, item := range all {
		if item.Kind != tree.Scalar {
			d.Refuse(item.Origin, fmt.Sprintf("%s[%d]", key, i), "must be text, and is %s", item.What())
			continue
		}
		if f.each != nil {
			if mistake := f.each(item.Text); mistake != "" {
				d.Refuse(item.Origin, fmt.Sprintf("%s[%d]", key, i), "%s", mistake)
				continue
			}
		}
		items = append(items, item.Text)
	}
	return items
}

// env decodes a map of environment variables; values are scalars of any type, taken as written.
func (d *decoder) env(key string, f *Field, n *tree.Node) Env {
	if n.Kind != tree.Map {
		d.Refuse(n.Origin, key, "must be a map of names to text, and is %s", n.What())
		return nil
	}
	env := make(Env, len(n.Entries))
	for _, e := range n.Entries {
		below := key + "." + tree.ShowKey(e.Key)
		if e.Value.Kind != tree.Scalar {
			d.Refuse(e.Value.Origin, below, "must be text, and is %s", e.Value.What())
			continue
		}
		if f.each != nil {
			if mistake := f.each(e.Key); mistake != "" {
				d.Refuse(e.Origin, below, "%s", mistake)
				continue
			}
		}
		env[e.Key] = e.Value.Text
		d.config.origins[key+"."+e.Key] = e.Value.Origin
		if key == "p2p.vpn.env" {
			instead, listed := edgeVPNEnv[e.Key]
			if !listed {
				instead = "it is EdgeVPN's"
			}
			d.Warn(e.Origin, below, "has no effect: %s", instead)
		}
	}
	return env
}

// short prints a duration without its zero tail: 15m, not 15m0s.
func short(d time.Duration) string {
	text := d.String()
	if strings.HasSuffix(text, "m0s") {
		text = strings.TrimSuffix(text, "0s")
	}
	if strings.HasSuffix(text, "h0m") {
		text = strings.TrimSuffix(text, "0m")
	}
	return text
}
