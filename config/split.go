package config

import (
	"bytes"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/muster-edge/muster/config/template"
	"github.com/muster-edge/muster/config/tree"
)

// The keys that are local to a machine. All others are site-wide: joining machines receive them, and a change of the
// site's configuration replaces them.
var (
	// machineKeys differ per machine, as do the keys of install other than sharedInstallKeys.
	machineKeys = []string{"hostname", "p2p.role", "p2p.network_token"}
	// joinKeys are the same on all machines and are needed to join. They determine which site a machine belongs to, so a
	// configuration received over the mesh must not change them.
	joinKeys = []string{"p2p.network_id"}
	// sharedInstallKeys are the install keys that affect the running system. The others select a disk and may allow
	// overwriting it, which is unsafe on another machine.
	sharedInstallKeys = []string{"bind_mounts", "ephemeral_mounts", "encrypted_partitions", "ssh_hardening", "grub_options"}
)

// isMachineKey reports whether a key's value applies to one machine only. A hostname template does not, because it
// renders differently on each.
func isMachineKey(key string, value *tree.Node) bool {
	if name, install := strings.CutPrefix(key, "install."); install {
		return !slices.Contains(sharedInstallKeys, name)
	}
	return slices.Contains(machineKeys, key) && !(key == "hostname" && template.IsTemplate(value.Text))
}

func isLocalKey(key string, value *tree.Node) bool {
	return isMachineKey(key, value) || slices.Contains(joinKeys, key)
}

// SplitLocal splits a cloud-config. site is the text without the local keys, with comments and layout preserved where
// possible. local is a cloud-config with only those keys, or nil if there are none, and removed lists their names. The
// error is an *InvalidError if the text is not a cloud-config.
func SplitLocal(name string, text []byte) (site, local []byte, removed []string, err error) {
	site, local, removed, err = splitText(name, text, isLocalKey)
	return redactCommentTokens(name, site), local, removed, err
}

// WithoutHostnameTemplate removes a hostname template from text, so that it cannot override a machine's fixed name.
func WithoutHostnameTemplate(text []byte) ([]byte, error) {
	site, _, _, err := splitText("the configuration", text, func(key string, value *tree.Node) bool {
		return key == "hostname" && template.IsTemplate(value.Text)
	})
	return site, err
}

// Merge merges later over first, as if they were two configuration files.
func Merge(first, later []byte) ([]byte, error) {
	a, b := parseRaw("", first), parseRaw("", later)
	if a == nil {
		return later, nil
	}
	return encode(tree.Merge(a, b).YAML())
}

// tokenPattern matches the network tokens of Muster, EdgeVPN and Kairos.
var tokenPattern = regexp.MustCompile(`(?i:muster1-[a-z2-7]+)|b3RwOg[A-Za-z0-9+/]+=*`)

// redactCommentTokens redacts network tokens in comments, where a user may have kept an old one. Tokens in values
// remain, because machines may need them.
func redactCommentTokens(name string, text []byte) []byte {
	original := parseRaw(name, text)
	for from := 0; original != nil; {
		at := tokenPattern.FindIndex(text[from:])
		if at == nil {
			break
		}
		begin, end := from+at[0], from+at[1]
		without := slices.Concat(text[:begin], []byte(redacted), text[end:])
		if from = end; tree.Equal(original, parseRaw(name, without)) {
			text, from = without, begin+len(redacted)
		}
	}
	return text
}

// splitText is like SplitLocal, with isLocal selecting the keys.
func splitText(
	name string, text []byte, isLocal func(string, *tree.Node) bool,
) (site, local []byte, removed []string, err error) {
	var r tree.Report
	parse(name, text, &r)
	if err := r.Err(); err != nil {
		return nil, nil, nil, err
	}
	_, localTree, removed := splitTree(parseRaw(name, text), isLocal)
	if len(removed) == 0 {
		return text, nil, nil, nil
	}
	if local, err = encode(localTree.YAML()); err != nil {
		return nil, nil, nil, err
	}
	for _, key := range removed {
		if text, err = SetKey(text, key, nil); err != nil {
			return nil, nil, nil, err
		}
	}
	return text, local, removed, nil
}

// parseRaw is like [ParseOverlay], but returns nil on error.
func parseRaw(name string, text []byte) *tree.Node {
	if root, err := ParseOverlay(name, text); err == nil {
		return root
	}
	return nil
}

// splitTree moves the keys that isLocal selects into a separate tree. Neither result has an empty p2p or install block.
func splitTree(root *tree.Node, isLocal func(string, *tree.Node) bool) (rest, local *tree.Node, removed []string) {
	part := func(of *tree.Node) *tree.Node { return &tree.Node{Kind: tree.Map, Origin: of.Origin} }
	rest, local = part(root), part(root)
	for _, e := range root.Entries {
		switch {
		case isLocal(e.Key, e.Value):
			local.Set(e.Key, e.Origin, e.Value)
			removed = append(removed, e.Key)
		case e.Key == "p2p" || e.Key == "install":
			restBlock, localBlock := part(e.Value), part(e.Value)
			for _, below := range e.Value.Entries {
				if key := e.Key + "." + below.Key; isLocal(key, below.Value) {
					localBlock.Set(below.Key, below.Origin, below.Value)
					removed = append(removed, key)
				} else {
					restBlock.Set(below.Key, below.Origin, below.Value)
				}
			}
			if len(restBlock.Entries) > 0 {
				rest.Set(e.Key, e.Origin, restBlock)
			}
			if len(localBlock.Entries) > 0 {
				local.Set(e.Key, e.Origin, localBlock)
			}
		default:
			rest.Set(e.Key, e.Origin, e.Value)
		}
	}
	return rest, local, removed
}

// encode serializes a configuration with its header.
func encode(root *yaml.Node) ([]byte, error) {
	if len(root.Content) == 0 { // an empty file is invalid
		ensureMap(root, "p2p")
	}
	var out bytes.Buffer
	out.WriteString(Headers[0] + "\n")
	encoder := yaml.NewEncoder(&out)
	encoder.SetIndent(2)
	if err := encoder.Encode(root); err != nil {
		return nil, fmt.Errorf("encode configuration: %w", err)
	}
	return out.Bytes(), nil
}
