// Package fleet works with many sites from one laptop. It selects sites ([Select]), tracks their state ([Table]),
// derives their configurations from a directory ([Directory]), and makes them match it ([Plan]).
//
// There is no fleet database. The directory is the inventory and the desired state, each site is the authority on
// itself, and the table's cache can be deleted at any time.
package fleet

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"unicode"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/roles"
)

// Selector reports whether it selects the site with this name and these labels.
type Selector func(name string, labels map[string]string) bool

// All is the selector for all sites.
const All = "all"

// ParseSelector parses [All], a Kubernetes label selector with at least one operator, or a comma-separated list of
// names, which may contain wildcards.
func ParseSelector(text string) (Selector, error) {
	switch {
	case strings.TrimSpace(text) == "": // such as an unset shell variable
		return nil, errors.New("the selector is empty; use `all` for all sites")
	case text == All:
		text = "*"
	case isLabelSelector(text):
		selector, err := labels.Parse(text)
		if err != nil {
			return nil, fmt.Errorf("invalid label selector %.64q; use a form such as 'region=de,ring!=0' or "+
				"'region in (de,fr)', without site names or wildcards", text)
		}
		return func(_ string, of map[string]string) bool { return selector.Matches(labels.Set(of)) }, nil
	}
	patterns := namePatterns(text)
	for _, pattern := range patterns {
		if _, err := path.Match(pattern, ""); err != nil {
			return nil, fmt.Errorf("invalid selector %.64q: %w", pattern, err)
		}
	}
	return func(name string, _ map[string]string) bool {
		return slices.ContainsFunc(patterns, func(pattern string) bool {
			matches, _ := path.Match(pattern, name) // the pattern is valid
			return matches
		})
	}, nil
}

func isLabelSelector(text string) bool { return strings.ContainsAny(text, "=!(<>") }

func namePatterns(text string) []string {
	return strings.FieldsFunc(text, func(r rune) bool { return r == ',' || unicode.IsSpace(r) })
}

// Select returns the sites that a selector selects, with their labels. It fails if there are none. It also fails if a
// name is unknown or any site file is invalid, because that site would silently miss a change, and if a label is unknown.
// It does not depend on the cloud-configs, so that no mistake in those stops an urgent command.
func Select(cfg client.Config, text string) ([]api.Site, error) {
	d, err := open(cfg, describesSites)
	if err != nil {
		return nil, err
	}
	return d.Select(text)
}

// Select is [Select] for the files that d has read.
func (d *Directory) Select(text string) (all []api.Site, _ error) {
	selects, err := ParseSelector(text)
	if err != nil {
		return nil, api.UsageError(err)
	}
	cfg := d.config
	if len(d.sites) == 0 {
		return nil, api.UsageError(fmt.Errorf("there are no sites in %s. Run `muster fleet init` and `muster fleet add`, "+
			"set $%s to a fleet's directory, or run `muster login FILE`", cfg.SitesDir(), client.SitesEnv))
	}
	if text != All && !isLabelSelector(text) {
		for _, name := range namePatterns(text) {
			if _, isKnown := d.sites[name]; roles.IsLabel(name) && !isKnown {
				return nil, api.UsageError(fmt.Errorf("there is no site %s in %s", name, cfg.SitesDir()))
			}
		}
	}
	labelKeys := map[string]bool{}
	for _, site := range d.Sites() {
		if !d.isListed(site.Name) && isLabelSelector(text) { // its labels are unknown, so it must not match ring!=0
			continue
		}
		if selects(site.Name, site.Labels) {
			all = append(all, site)
		}
		for key := range site.Labels {
			labelKeys[key] = true
		}
	}
	if err := checkLabelKeys(text, labelKeys); err != nil {
		return nil, api.UsageError(err)
	}
	if len(all) == 0 {
		return nil, api.UsageError(fmt.Errorf("no site in %s matches %.64q; `muster fleet --cached --all -o wide` "+
			"lists the names and labels", cfg.SitesDir(), text))
	}
	return all, nil
}

// checkLabelKeys rejects a label selector that names a label which no site has. A typo such as regoin!=de would
// otherwise select the whole fleet.
func checkLabelKeys(text string, known map[string]bool) error {
	if !isLabelSelector(text) {
		return nil
	}
	requirements, err := labels.ParseToRequirements(text)
	for _, r := range requirements {
		if !known[r.Key()] {
			inUse := strings.Join(slices.Sorted(maps.Keys(known)), ", ")
			return fmt.Errorf("no site has the label %s; labels in use: %s", r.Key(), cmp.Or(inUse, "none"))
		}
	}
	return err
}
