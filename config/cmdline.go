package config

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"unicode"

	"go.yaml.in/yaml/v3"

	"github.com/muster-edge/muster/config/template"
	"github.com/muster-edge/muster/config/tree"
)

// parseCmdline extracts a configuration from the kernel command line: dotted keys of Muster's blocks and of stages,
// Kairos's kairos.config=KEY=VALUE, and config_url under its three names. It ignores all other parameters.
func parseCmdline(name, line string, r *tree.Report) *tree.Node {
	root := &tree.Node{Kind: tree.Map, Origin: Origin{File: name}}
	for _, w := range splitCmdline(line) {
		key, value, assigned := strings.Cut(w.text, "=")
		switch key {
		case "kairos.config":
			key, value, assigned = strings.Cut(value, "=")
		case "config_url", "kairos.config_url", "cos.setup":
			key = "config_url"
		default:
			block, _, dotted := strings.Cut(key, ".")
			if known := block == "stages" || keyTree.children[block] != nil; !dotted || !known {
				continue
			}
		}
		origin := Origin{File: name, Line: 1, Column: w.column}
		if !assigned || key == "" {
			r.Errorf(origin, tree.SafeKey(key), "missing value; use KEY=VALUE")
			continue
		}
		path := cmdlinePath(key)
		if len(path) > tree.MaxDepth {
			r.Errorf(origin, "", "nested deeper than %d levels", tree.MaxDepth)
			continue
		}
		if taken := root.Insert(path, origin, cmdlineValue(value, origin)); taken != nil {
			r.Errorf(origin, tree.SafeKey(key), "conflicts with the parameter in column %d", taken.Column)
		}
	}
	return root
}

type cmdlineArg struct {
	text   string
	column int
}

// splitCmdline splits as the kernel does (next_arg): at white space outside double quotes, quotes removed.
func splitCmdline(line string) []cmdlineArg {
	var words []cmdlineArg
	var word strings.Builder
	quoted, start := false, -1
	end := func() {
		if start >= 0 {
			words = append(words, cmdlineArg{word.String(), start + 1})
		}
		word.Reset()
		start = -1
	}
	for i, c := range line {
		switch {
		case unicode.IsSpace(c) && !quoted:
			end()
			continue
		case c == '"':
			quoted = !quoted
		default:
			word.WriteRune(c)
		}
		if start < 0 {
			start = i
		}
	}
	end()
	return words
}

// cmdlinePath splits a dotted key according to the key tree, and turns args[0] into args.0. Under stages, every dot is
// a separator.
func cmdlinePath(key string) []string {
	key = strings.NewReplacer("[", ".", "]", "").Replace(key)
	if first, rest, dotted := strings.Cut(key, "."); dotted {
		if b := keyTree.children[first]; b != nil {
			return append([]string{first}, splitKey(b, rest)...)
		}
		return strings.Split(key, ".")
	}
	return []string{key}
}

// cmdlineValue parses numbers and booleans as YAML does. Any other value is a string, because a token may start with
// any character.
func cmdlineValue(text string, origin Origin) *tree.Node {
	n := &tree.Node{Kind: tree.Scalar, Origin: origin, Tag: "!!str", Text: text, Style: yaml.DoubleQuotedStyle}
	var y yaml.Node
	if err := yaml.Unmarshal([]byte(text), &y); err != nil || len(y.Content) != 1 {
		return n
	}
	if value := y.Content[0]; value.Kind == yaml.ScalarNode && value.Value == text {
		switch tag := value.ShortTag(); tag {
		case "!!int", "!!bool", "!!float":
			n.Tag, n.Style = tag, 0
		}
	}
	return n
}

// FromCmdline converts a live system's kernel command line to a cloud-config for the installed disk. It omits the
// install block, and the parameters that are carried over to the installed system's command line, which must not apply
// twice. It returns nil if nothing remains.
func FromCmdline(line string, carried ...string) ([]byte, error) {
	oneSpace := func(text string) string { return " " + strings.Join(strings.Fields(text), " ") + " " }
	line = oneSpace(line)
	for _, part := range carried {
		line = strings.Replace(line, oneSpace(part), " ", 1)
	}
	var r tree.Report
	root := parseCmdline(CmdlineFile, line, &r)
	root.Entries = slices.DeleteFunc(root.Entries, func(e tree.Entry) bool { return e.Key == "install" })
	if err := r.Err(); err != nil || len(root.Entries) == 0 {
		return nil, err
	}
	text, err := yaml.Marshal(root.YAML())
	if err != nil {
		return nil, fmt.Errorf("convert kernel command line to a cloud-config: %w", err)
	}
	return append([]byte(Headers[0]+"\n"), text...), nil
}

// Resolve parses a configuration for machines that have not been installed yet, and merges in its config_url. A
// templated URL is not fetched, because it depends on the machine.
func Resolve(ctx context.Context, text []byte, fetcher Fetcher, check TokenChecker) (*Config, error) {
	c, _, err := Parse("configuration", text, check)
	if err != nil || c.ConfigURL == "" || template.IsTemplate(c.ConfigURL) {
		return c, err
	}
	c, _, err = Load(ctx, Sources{Inline: text, Fetcher: fetcher, CheckToken: check})
	if err == nil {
		c.resolved = !c.incomplete && !template.IsTemplate(c.ConfigURL)
	}
	return c, err
}

// maxDiskCmdlineLen is in bytes. The kernel truncates its command line at 2048.
const maxDiskCmdlineLen = 1000

// DiskCmdline returns the kernel parameters that select the target disk, for an installer that does not have the
// configuration yet. It returns "" if they would need quoting or be too long, or if an unresolved config_url might
// select another disk.
func (c *Config) DiskCmdline() string {
	words := "install.device=" + c.Install.Device
	for i, name := range c.Install.Wipe {
		words += fmt.Sprintf(" install.wipe[%d]=%s", i, name)
	}
	unresolved := c.ConfigURL != "" && !c.resolved
	needsQuoting := strings.ContainsAny(words, "\"$\\\t\n") || strings.Count(words, " ") != len(c.Install.Wipe)
	if unresolved || needsQuoting || len(words) > maxDiskCmdlineLen {
		return ""
	}
	return words
}
