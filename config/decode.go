package config

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/config/stagespec"
	"github.com/muster-edge/muster/config/template"
	"github.com/muster-edge/muster/config/tree"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// decoder fills a Config from a tree, driven by the field table.
type decoder struct {
	tree.Report
	config     *Config
	checkToken TokenChecker
	siteWide   bool // the text is for all nodes, which have their own machineKeys and joinKeys
}

// decode walks the whole tree. It continues after an error, so that all errors are reported together.
func (d *decoder) decode(root *tree.Node) {
	d.config.root = root
	stagespec.CheckExpansion(&d.Report, root)
	for _, e := range root.Entries {
		b := keyTree.children[e.Key]
		switch {
		case b == nil:
			d.checkForeignKey(e)
		case b.field != nil:
			d.decodeLeaf(e.Key, b.field, e.Value)
		default:
			d.decodeBranch(e.Key, b, e.Value)
			if e.Key == "install" { // most of its keys are Kairos's
				d.checkForeignBlock(e)
			}
		}
	}
}

// decodeBranch decodes a map of Muster's keys.
func (d *decoder) decodeBranch(path string, b *keyNode, n *tree.Node) {
	switch n.Kind {
	case tree.Null: // all its keys are commented out
		return
	case tree.Map:
	default:
		d.Errorf(n.Origin, path, "must be a map, got %s", n.TypeName())
		return
	}
	for _, e := range n.Entries {
		child := b.children[e.Key]
		if child == nil {
			d.reportUnknownKey(path, b, e)
			continue
		}
		below := path + "." + e.Key
		if child.field != nil {
			d.decodeLeaf(below, child.field, e.Value)
		} else {
			d.decodeBranch(below, child, e.Value)
		}
	}
}

func (d *decoder) reportUnknownKey(path string, b *keyNode, e tree.Entry) {
	if path == "install" { // reported by checkForeignBlock
		return
	}
	if strings.HasPrefix(path, "install.") || strings.HasPrefix(path, "upgrade.") {
		if d.warnLostProtection(path+"."+tree.SafeKey(e.Key), e) {
			return
		}
		d.Warnf(e.Origin, path+"."+tree.SafeKey(e.Key), "has no effect; the supported keys are %s",
			strings.Join(b.names(), ", "))
		return
	}
	first, _, _ := strings.Cut(e.Key, ":") // a missing space joins key and value
	if suggestion, ok := tree.Nearest(first, b.names()); ok {
		d.Errorf(e.Origin, path+"."+tree.SafeKey(e.Key), "unknown key; did you mean %s?", suggestion)
		return
	}
	if elsewhere := d.findMisplacedKey(e.Key); elsewhere != "" {
		d.Errorf(e.Origin, path+"."+tree.SafeKey(e.Key), "unknown key; did you mean %s?", elsewhere)
		return
	}
	if path == "ca_certs" { // cloud-init's block, which other software also reads
		d.Warnf(e.Origin, path+"."+tree.SafeKey(e.Key), "has no effect: only ca_certs.trusted is supported")
		return
	}
	d.Errorf(e.Origin, path+"."+tree.SafeKey(e.Key), tree.UnknownKey)
}

// findMisplacedKey returns the full path of key if exactly one block has it, such as p2p.vpn.create for create.
func (d *decoder) findMisplacedKey(key string) string {
	found := ""
	for _, f := range musterFields {
		at := strings.Index("."+f.Key+".", "."+key+".") // also matches a block, such as p2p.auto.ha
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

// decodeLeaf decodes the value of one field.
func (d *decoder) decodeLeaf(key string, f *Field, n *tree.Node) {
	if n.IsBlank() { // the default, as in Kairos
		if f.Key == "p2p.network_token" {
			d.Errorf(n.Origin, key, "is empty; create a token with `muster token generate`")
		}
		return
	}
	before := len(d.Problems)
	if f.target == nil {
		if f.check != nil && n.Kind == tree.Scalar {
			d.validateString(key, f, n)
		}
	} else {
		d.decodeValue(key, f, n)
	}
	if len(d.Problems) > before {
		return
	}
	d.config.origins[key] = n.Origin
	if staysOff := f.Default == "false" && n.IsZero(); f.IgnoredReason != "" && !staysOff {
		d.Warnf(n.Origin, key, "has no effect: %s", f.IgnoredReason)
	}
}

func (d *decoder) decodeValue(key string, f *Field, n *tree.Node) {
	switch into := f.target(d.config).(type) {
	case *bool:
		on, ok := tree.ParseBool(n.Text)
		if ok && n.TypeName() == "a string" && n.Style == 0 { // Kairos also accepts yes, no, on and off
			*into = on
		} else if d.expectTag(key, n, "!!bool", "true or false") {
			*into = on
		}
	case *int:
		if d.expectTag(key, n, "!!int", "an integer") {
			d.decodeInt(key, f, n, into)
		}
	case *time.Duration:
		d.decodeDuration(key, f, n, into)
	case *netip.Addr:
		if d.expectString(key, n) {
			addr, err := netip.ParseAddr(n.Text)
			isHost := !addr.IsUnspecified() && !addr.IsMulticast()
			if err != nil || addr.Zone() != "" || !isHost {
				d.Errorf(n.Origin, key, "must be a unicast IP address%s", tree.ValueSuffix(n.Text))
				return
			}
			*into = addr
		}
	case *netip.Prefix:
		if d.expectString(key, n) && d.validateString(key, f, n) {
			*into, _ = netip.ParsePrefix(n.Text) // the field's check has parsed it
		}
	case *Secret:
		if d.expectString(key, n) && d.validateString(key, f, n) && d.validateToken(key, n) {
			*into = Secret(n.Text)
		}
	case *string:
		isInteger := f.allowInteger && n.Tag == "!!int"
		if (isInteger || d.expectString(key, n)) && d.validateString(key, f, n) {
			*into = n.Text
		}
	case *[]string:
		*into = d.decodeList(key, f, n)
	case *Args:
		*into = d.decodeList(key, f, n)
	case *RemoteUsers:
		*into = d.decodeRemoteUsers(key, n)
	case *roles.NodeTable:
		*into = d.decodeNodes(key, n)
	case *rollout.Gates:
		*into = d.decodeGates(key, n)
	case *Relays:
		*into = d.decodeList(key, f, n)
		if _, err := into.Specs(); err != nil {
			d.Errorf(n.Origin, key, "%v", err)
		}
	case *Env:
		*into = d.decodeEnv(key, f, n)
	case *ChartValues:
		*into = d.decodeChartValues(key, n)
	}
}

func (d *decoder) expectTag(key string, n *tree.Node, tag, want string) bool {
	if n.Kind == tree.Scalar && n.Tag == tag {
		return true
	}
	if n.TypeName() == "a string" && n.Style&(yaml.DoubleQuotedStyle|yaml.SingleQuotedStyle) != 0 {
		d.Errorf(n.Origin, key, "must be %s, got a string; remove the quotes", want)
	} else {
		d.Errorf(n.Origin, key, "must be %s, got %s", want, n.TypeName())
	}
	return false
}

func (d *decoder) expectString(key string, n *tree.Node) bool {
	switch {
	case n.Kind != tree.Scalar:
		d.Errorf(n.Origin, key, "must be a string, got %s", n.TypeName())
	case n.Tag != "!!str":
		d.Errorf(n.Origin, key, "must be a string, but YAML parses it as another type; put it in quotes")
	default:
		return true
	}
	return false
}

func (d *decoder) decodeInt(key string, f *Field, n *tree.Node, into *int) {
	var number int
	if err := n.YAML().Decode(&number); err != nil || number < f.Min || number > f.Max {
		d.Errorf(n.Origin, key, "must be an integer from %d to %d%s", f.Min, f.Max, tree.ValueSuffix(n.Text))
		return
	}
	*into = number
}

// durationOff turns off the feature that a duration delays.
const durationOff = "off"

func (d *decoder) decodeDuration(key string, f *Field, n *tree.Node, into *time.Duration) {
	if f.allowOff && n.Kind == tree.Scalar && n.Text == durationOff {
		*into = 0
		return
	}
	if n.Kind != tree.Scalar {
		d.Errorf(n.Origin, key, "must be a duration such as 15m, got %s", n.TypeName())
		return
	}
	if _, err := strconv.ParseFloat(n.Text, 64); err == nil {
		d.Errorf(n.Origin, key, "must be a duration with a unit, such as 15m%s", tree.ValueSuffix(n.Text))
		return
	}
	value, err := time.ParseDuration(n.Text)
	switch {
	case err != nil:
		d.Errorf(n.Origin, key, "must be a duration such as 90s, 15m or 2h%s", tree.ValueSuffix(n.Text))
	case value < f.minDuration || value > f.maxDuration:
		d.Errorf(n.Origin, key, "must be a duration from %s to %s%s",
			condition.FormatExactDuration(f.minDuration), condition.FormatExactDuration(f.maxDuration), tree.ValueSuffix(n.Text))
	default:
		*into = value
	}
}

// validateString applies the field's choices and check to a text.
func (d *decoder) validateString(key string, f *Field, n *tree.Node) bool {
	if len(f.Choices) > 0 && !slices.Contains(f.Choices, n.Text) {
		d.Errorf(n.Origin, key, "must be %s%s", formatChoices(f.Choices), tree.ValueSuffix(n.Text))
		return false
	}
	if f.check == nil {
		return true
	}
	text := n.Text
	if f.tryTemplate != nil && template.IsTemplate(text) {
		filled, err := f.tryTemplate(text)
		if err != nil {
			d.Errorf(n.Origin, key, "%s", err)
			return false
		}
		if filled == "" { // only the target machine can validate it
			return true
		}
		text = filled
	}
	problem := f.check(text)
	if problem == "" {
		return true
	}
	if f.Secret || f.redact != nil {
		d.Errorf(n.Origin, key, "%s", problem)
	} else {
		d.Errorf(n.Origin, key, "%s%s", problem, tree.ValueSuffix(n.Text))
	}
	return false
}

func formatChoices(choices []string) string {
	var named []string
	for _, c := range choices {
		if c != "" {
			named = append(named, c)
		}
	}
	last := len(named) - 1
	return strings.Join(named[:last], ", ") + " or " + named[last]
}

// validateToken runs the token checker on the network token. It reports the checker's message unless that would leak
// the token.
func (d *decoder) validateToken(key string, n *tree.Node) bool {
	if key != "p2p.network_token" {
		return true
	}
	text := strings.TrimSpace(n.Text)
	if text == "" {
		d.Errorf(n.Origin, key, "is empty; create a token with `muster token generate`")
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
	if leaksSecret(strings.ReplaceAll(reason, "muster1-", ""), text) { // the prefix is not secret
		reason = "is malformed"
	}
	d.Errorf(n.Origin, key, "%s", reason)
	return false
}

// leaksSecret reports whether message and secret share eight consecutive characters. That is enough to be worth hiding,
// and unlikely by chance.
func leaksSecret(message, secret string) bool {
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

// decodeList decodes a list of scalars of any type as strings, so that both "- --v=2" and "- 2" are accepted.
func (d *decoder) decodeList(key string, f *Field, n *tree.Node) []string {
	all := n.Items
	switch {
	case n.Kind == tree.Scalar && f.allowScalar:
		all = []*tree.Node{n}
	case n.Kind != tree.List:
		hint := ""
		if n.Kind == tree.Scalar {
			hint = "; enclose it in [ ]"
		}
		d.Errorf(n.Origin, key, "must be a list, got %s%s", n.TypeName(), hint)
		return nil
	}
	items := make([]string, 0, len(all))
	for i, item := range all {
		if item.Kind != tree.Scalar {
			d.Errorf(item.Origin, fmt.Sprintf("%s[%d]", key, i), "must be a string, got %s", item.TypeName())
			continue
		}
		if f.checkItem != nil {
			if problem := f.checkItem(item.Text); problem != "" {
				d.Errorf(item.Origin, fmt.Sprintf("%s[%d]", key, i), "%s", problem)
				continue
			}
		}
		items = append(items, item.Text)
	}
	return items
}

// decodeEnv decodes a map of environment variables; values are scalars of any type, taken as written.
func (d *decoder) decodeEnv(key string, f *Field, n *tree.Node) Env {
	if n.Kind != tree.Map {
		d.Errorf(n.Origin, key, "must be a map of strings, got %s", n.TypeName())
		return nil
	}
	env := make(Env, len(n.Entries))
	for _, e := range n.Entries {
		below := key + "." + tree.SafeKey(e.Key)
		if e.Value.Kind != tree.Scalar {
			d.Errorf(e.Value.Origin, below, "must be a string, got %s", e.Value.TypeName())
			continue
		}
		if f.checkItem != nil {
			if problem := f.checkItem(e.Key); problem != "" {
				d.Errorf(e.Origin, below, "%s", problem)
				continue
			}
		}
		env[e.Key] = e.Value.Text
		d.config.origins[key+"."+e.Key] = e.Value.Origin
		if key == "p2p.vpn.env" {
			hint, listed := edgeVPNHints[e.Key]
			if !listed {
				hint = "Muster does not use EdgeVPN"
			}
			d.Warnf(e.Origin, below, "has no effect: %s", hint)
		}
	}
	return env
}
