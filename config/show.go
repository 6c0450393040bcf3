package config

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/config/tree"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// Setting is one key of the effective configuration, safe to display.
type Setting struct {
	Key    string `json:"key"`
	Value  any    `json:"value"` // secrets are "redacted"; durations are strings
	Origin Origin `json:"origin"`
}

// Settings returns every key that has an effect, in the order of the documentation.
func (c *Config) Settings() []Setting {
	var settings []Setting
	for _, f := range musterFields {
		if f.IgnoredReason == "" && f.Key != "p2p.vpn.env" {
			settings = append(settings, Setting{f.Key, f.redactedValue(c), c.Origin(f.Key)})
		}
	}
	return settings
}

// isEmpty reports whether the value is an empty string, list or map.
func (s Setting) isEmpty() bool {
	switch v := s.Value.(type) {
	case string:
		return v == ""
	case []string:
		return len(v) == 0
	case map[string]string:
		return len(v) == 0
	}
	return false
}

// redactedValue returns the field's value in c, with secrets redacted.
func (f Field) redactedValue(c *Config) any {
	switch at := f.target(c).(type) {
	case *bool:
		return *at
	case *int:
		return *at
	case *time.Duration:
		if f.allowOff && *at == 0 {
			return durationOff
		}
		return condition.FormatExactDuration(*at)
	case *netip.Addr:
		if at.IsValid() {
			return at.String()
		}
		return ""
	case *netip.Prefix:
		if at.IsValid() {
			return at.String()
		}
		return ""
	case *Secret:
		return at.String()
	case *Args:
		return at.Redacted()
	case *RemoteUsers:
		return at.Strings()
	case *roles.NodeTable:
		return at.Strings()
	case *rollout.Gates:
		return at.Strings()
	case *Relays:
		return []string(*at)
	case *Env:
		return at.Redacted()
	case *ChartValues:
		return at.redacted()
	case *[]string:
		return append([]string{}, *at...)
	case *string:
		if f.redact != nil && *at != "" {
			return f.redact(*at)
		}
		return *at
	}
	return nil
}

// Redacted returns the effective configuration as a cloud-config, with secrets redacted and each key's origin in a
// comment. Foreign blocks may contain unrecognized secrets, so only their names and origins are shown.
func (c *Config) Redacted() []byte {
	root := &yaml.Node{Kind: yaml.MappingNode}
	for _, s := range c.Settings() {
		// Hide defaults that would be noise: the install keys no longer matter, and the default list of events is long.
		// data_disk.device is invalid without a path.
		hideDefault := s.isEmpty() || strings.HasPrefix(s.Key, "install.") || slices.Contains([]string{"notify.events", "data_disk.device"}, s.Key)
		if s.Origin.IsDefault() && hideDefault {
			continue
		}
		at := root
		path := strings.Split(s.Key, ".")
		for _, name := range path[:len(path)-1] {
			at = ensureMap(at, name)
		}
		value := &yaml.Node{}
		if err := value.Encode(s.Value); err != nil {
			continue // all values of Settings are encodable
		}
		key := &yaml.Node{Kind: yaml.ScalarNode, Value: path[len(path)-1]}
		if value.Kind == yaml.ScalarNode || len(value.Content) == 0 {
			value.LineComment = s.Origin.String()
		} else {
			key.LineComment = s.Origin.String()
			for i := 0; value.Kind == yaml.MappingNode && i+1 < len(value.Content); i += 2 {
				value.Content[i+1].LineComment = c.Origin(s.Key + "." + value.Content[i].Value).String()
			}
		}
		at.Content = append(at.Content, key, value)
	}
	var out bytes.Buffer
	out.WriteString(Headers[0] + "\n")
	encoder := yaml.NewEncoder(&out)
	encoder.SetIndent(2)
	if err := encoder.Encode(root); err != nil { // writing to a Buffer cannot fail
		fmt.Fprintf(&out, "# %v\n", err)
	}
	for _, name := range c.ForeignBlocks() {
		fmt.Fprintf(&out, "# %s: set, but not shown; %s\n", tree.SafeKey(name), c.root.Get(name).Origin)
	}
	return out.Bytes()
}

func ensureMap(in *yaml.Node, name string) *yaml.Node {
	if i := indexOfKey(in, name); i >= 0 {
		return in.Content[i+1]
	}
	below := &yaml.Node{Kind: yaml.MappingNode}
	in.Content = append(in.Content, &yaml.Node{Kind: yaml.ScalarNode, Value: name}, below)
	return below
}

// MarshalJSON encodes the redacted configuration as {"settings": [{key, value, origin}], "foreign": ["name"]}.
func (c *Config) MarshalJSON() ([]byte, error) {
	return json.Marshal(struct {
		Settings []Setting `json:"settings"`
		Foreign  []string  `json:"foreign"`
	}{c.Settings(), append([]string{}, c.ForeignBlocks()...)})
}
