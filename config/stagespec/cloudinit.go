package stagespec

import (
	"cmp"
	"slices"
	"strings"

	"github.com/mudler/yip/pkg/schema"
	"github.com/twpayne/go-vfs/v5"
	"go.yaml.in/yaml/v3"

	"github.com/muster-edge/muster/config/template"
	"github.com/muster-edge/muster/config/tree"
)

// CloudInitKeys are the cloud-init keys that yip converts to steps. growpart is excluded, because muster-init grows the
// disk.
var CloudInitKeys = []string{"users", "ssh_authorized_keys", "write_files", "runcmd"}

// expandCloudInit converts the cloud-init keys to steps, by stage. As in Kairos, each file is converted separately: its
// top-level SSH keys apply to its own users, and a user defined in two files gets the keys of both. The users of all
// files come first, because they may own written files.
func (s Stages) expandCloudInit() map[string][]schema.Stage {
	files := s.CloudInit
	if n := s.Root.Get("hostname"); n != nil && template.IsTemplate(n.Text) { // the agent sets a literal host name
		name, filled := &tree.Node{Kind: tree.Map}, *n
		filled.Text = s.renderHostname(n.Text)
		name.Set("hostname", n.Origin, &filled)
		files = append([]*tree.Node{name}, files...)
	}
	userSteps, rest := map[string][]schema.Stage{}, map[string][]schema.Stage{}
	for _, file := range files {
		for name, all := range cloudInitSteps(dropInvalidEntries(file)) {
			for _, step := range all {
				if len(step.Users)+len(step.SSHKeys) > 0 {
					userSteps[name] = append(userSteps[name],
						schema.Stage{Name: "users", Users: step.Users, SSHKeys: step.SSHKeys})
					step.Users, step.SSHKeys = nil, nil
				}
				if len(step.Files)+len(step.Commands) > 0 || step.Hostname != "" {
					rest[name] = append(rest[name], step)
				}
			}
		}
	}
	for name, all := range rest {
		userSteps[name] = append(userSteps[name], all...)
	}
	return userSteps
}

// renderHostname renders a hostname template. yip would generate new values for .UUID and .Random on every boot.
func (s Stages) renderHostname(text string) string {
	if s.Machine == nil || !template.IsTemplate(text) {
		return text
	}
	name, err := s.Machine().RenderHostname(text)
	if err != nil {
		return text
	}
	return strings.ToLower(name)
}

// ExtractCloudInit returns the cloud-init keys of a file, or nil if it has none.
func ExtractCloudInit(root *tree.Node) *tree.Node {
	var cloudInit *tree.Node
	for _, key := range CloudInitKeys {
		if n := root.Get(key); n != nil {
			if cloudInit == nil {
				cloudInit = &tree.Node{Kind: tree.Map, Origin: root.Origin}
			}
			cloudInit.Set(key, n.Origin, &tree.Node{Kind: tree.List, Origin: n.Origin, Items: entriesOf(n)})
		}
	}
	return cloudInit
}

// entriesOf returns the items of a list, or a scalar as a single item. The slice is a copy, because merging modifies
// lists in place.
func entriesOf(n *tree.Node) []*tree.Node {
	switch {
	case n == nil:
	case n.Kind == tree.List:
		return slices.Clone(n.Items)
	case n.Kind == tree.Scalar:
		return []*tree.Node{n}
	}
	return nil
}

// dropInvalidEntries omits the entries that yip cannot decode. CheckCloudInit warns about them.
func dropInvalidEntries(file *tree.Node) *tree.Node {
	all := &tree.Node{Kind: tree.Map, Origin: file.Origin}
	for _, e := range file.Entries {
		if e.Value.Kind != tree.List {
			all.Set(e.Key, e.Origin, e.Value)
			continue
		}
		list := &tree.Node{Kind: tree.List, Origin: e.Value.Origin}
		for _, item := range e.Value.Items {
			if entry := normalizeEntry(e.Key, item); entry != nil {
				list.Items = append(list.Items, entry)
			}
		}
		all.Set(e.Key, e.Origin, list)
	}
	return all
}

// scalarAsList splits the value of a user's key that may be a string instead of a list. It returns nil for anything
// else.
func scalarAsList(key string, value *tree.Node) []string {
	switch {
	case value.Kind != tree.Scalar:
		return nil
	case key == "groups":
		return strings.FieldsFunc(value.Text, func(r rune) bool { return r == ',' || r == ' ' })
	case key == "ssh_authorized_keys":
		return []string{value.Text}
	}
	return nil
}

// normalizeEntry converts a cloud-init entry to the form that yip decodes, or returns nil if that is impossible. Unlike
// yip, cloud-init accepts groups and SSH keys as a string, and a command as a list of words.
func normalizeEntry(key string, item *tree.Node) *tree.Node {
	switch {
	case key == "users" && item.Kind == tree.Map:
		whole := &tree.Node{Kind: tree.Map, Origin: item.Origin}
		for _, e := range item.Entries {
			value := e.Value
			if values := scalarAsList(e.Key, value); values != nil {
				value = &tree.Node{Kind: tree.List, Origin: value.Origin}
				for _, text := range values {
					value.Items = append(value.Items, &tree.Node{Kind: tree.Scalar, Origin: value.Origin, Tag: "!!str", Text: text})
				}
			}
			whole.Set(e.Key, e.Origin, value)
		}
		item = whole
	case key == "runcmd" && item.Kind == tree.List:
		var words []string
		for _, word := range item.Items {
			words = append(words, "'"+strings.ReplaceAll(word.Text, "'", `'\''`)+"'")
		}
		item = &tree.Node{Kind: tree.Scalar, Origin: item.Origin, Tag: "!!str", Text: strings.Join(words, " ")}
	}
	one := &tree.Node{Kind: tree.Map}
	one.Set(key, item.Origin, &tree.Node{Kind: tree.List, Origin: item.Origin, Items: []*tree.Node{item}})
	if cloudInitSteps(one) == nil {
		return nil
	}
	return item
}

// cloudInitSteps returns the steps that yip generates from cloud-init keys, by stage, or nil if it cannot decode them.
func cloudInitSteps(keys *tree.Node) map[string][]schema.Stage {
	text, err := yaml.Marshal(quoteStrings(keys.YAML()))
	if err != nil {
		return nil
	}
	loaded, err := schema.Load("#cloud-config\n"+string(text), vfs.OSFS, nil, nil)
	if err != nil {
		return nil
	}
	steps := map[string][]schema.Stage{}
	for name, all := range loaded.Stages {
		for _, step := range all {
			if text, err := yaml.Marshal(step); err != nil || string(text) == "{}\n" {
				continue // yip adds an empty step to every stage that it knows
			}
			for i := range step.Files {
				step.Files[i].Permissions = cmp.Or(step.Files[i].Permissions, 0o644)
			}
			step.Name = "cloud-init"
			steps[name] = append(steps[name], step)
		}
	}
	return steps
}

// quoteStrings double-quotes every string so that it round-trips exactly. In the encoder's default style, strings with
// a leading space cannot be parsed again (go-yaml #1071), and carriage returns and Unicode line breaks become newlines.
func quoteStrings(y *yaml.Node) *yaml.Node {
	if y.Kind == yaml.ScalarNode && y.Tag == "!!str" {
		y.Style = yaml.DoubleQuotedStyle
	}
	for _, below := range y.Content {
		quoteStrings(below)
	}
	return y
}
