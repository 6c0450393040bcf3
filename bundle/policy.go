package bundle

import (
	"fmt"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"
)

// Policy says how a site applies a chart. The keys are those of bundle.yaml, see docs/reference/bundle.md.
type Policy struct {
	// Timeout replaces the site's upgrade.health_deadline for the chart's hooks and objects.
	Timeout Timeout `json:"timeout,omitempty" yaml:"timeout"`
	// Replace allows deleting and recreating an object whose immutable fields have changed.
	Replace bool `json:"replace,omitempty" yaml:"replace"`
	// Adopt allows taking over objects that exist, and do not belong to the release.
	Adopt bool `json:"adopt,omitempty" yaml:"adopt"`
	// ClientSideApply selects Helm 3's method of updating objects.
	ClientSideApply bool `json:"client_side_apply,omitempty" yaml:"client_side_apply"`
}

// Timeout is a duration from a second to a day, written as "20m". Zero means that none is set.
type Timeout time.Duration

// MarshalText implements [encoding.TextMarshaler].
func (t Timeout) MarshalText() ([]byte, error) { return []byte(time.Duration(t).String()), nil }

// UnmarshalText implements [encoding.TextUnmarshaler].
func (t *Timeout) UnmarshalText(text []byte) error {
	d, err := time.ParseDuration(string(text))
	if err != nil || d < time.Second || d > 24*time.Hour {
		return fmt.Errorf("timeout %.20q must be a duration from 1s to 24h, such as 20m", text)
	}
	*t = Timeout(d)
	return nil
}

// UnmarshalYAML adds the line to an error.
func (t *Timeout) UnmarshalYAML(node *yaml.Node) error {
	if err := t.UnmarshalText([]byte(node.Value)); err != nil {
		return fmt.Errorf("line %d: %w", node.Line, err)
	}
	return nil
}

// Release returns the name of the chart's release in [Application.Uninstall].
func (c Chart) Release() string { return c.Namespace + "/" + c.Name }

func (a *Application) validateUninstall() error {
	for _, release := range a.Uninstall {
		namespace, name, _ := strings.Cut(release, "/")
		if !dnsLabelSyntax.MatchString(namespace) || !dnsLabelSyntax.MatchString(name) {
			return invalidf("uninstall: %q must be NAMESPACE/NAME, such as shop/mqtt", release)
		}
		for _, c := range a.Charts {
			if c.Release() == release {
				return invalidf("uninstall: %s is also among the charts", release)
			}
		}
	}
	return nil
}
