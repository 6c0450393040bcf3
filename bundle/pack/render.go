package pack

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/muster-edge/muster/k3s/upstream"
)

// chart is an entry of charts, packaged and rendered.
type chart struct {
	ChartSpec
	at      position
	archive []byte
	files   map[string][]byte // the content of archive
	values  [][]byte          // without the placeholders

	// first holds the objects of the first installation, with those of the crds directories. Afterwards the chart's own
	// CRDs exist, which templates may test for: installed and upgraded hold the objects of the templates then.
	first, installed, upgraded []object
}

// joinedValues returns the values files as one. Helm 4 merges the documents of a file exactly as it merges files.
func (c *chart) joinedValues() string { return string(bytes.Join(c.values, []byte("---\n"))) }

// apiSet holds API versions and their kinds as .Capabilities.APIVersions does: "apps/v1" and "apps/v1/Deployment".
type apiSet map[string]bool

func (s apiSet) add(version, kind string) { s[version], s[version+"/"+kind] = true, true }

// k3sAPIs returns the APIs of a new site. Without a cluster, Helm knows neither the kinds nor K3s's add-ons.
func k3sAPIs() apiSet {
	s := apiSet{}
	for version, kinds := range upstream.ServedKinds {
		for _, kind := range kinds {
			s.add(version, kind)
		}
	}
	return s
}

// definedAPIs returns the APIs that the CRDs among the objects serve.
func definedAPIs(objects []object) apiSet {
	s := apiSet{}
	for _, o := range objects {
		if !o.isCRD() {
			continue
		}
		spec, _ := o.fields["spec"].(map[string]any)
		versions, _ := spec["versions"].([]any)
		for _, version := range versions {
			if fields, _ := version.(map[string]any); fields["served"] != false {
				s.add(stringAt(spec, "group")+"/"+stringAt(fields, "name"), stringAt(spec, "names", "kind"))
			}
		}
	}
	return s
}

// renderChart packages and renders the nth chart for a cluster with the given APIs, and adds its own to them.
func (p *Plan) renderChart(ctx context.Context, n int, apis apiSet) (_ *chart, err error) {
	c := &chart{ChartSpec: p.spec.Charts[n], at: p.spec.file.at("charts", n)}
	p.report("render chart " + c.Name)
	if c.values, err = p.spec.readValues(n, "values", c.Values); err != nil {
		return nil, err
	}
	placeholders, err := p.spec.readValues(n, "placeholder_values", c.PlaceholderValues)
	if err != nil {
		return nil, err
	}
	if err := p.loadChart(ctx, c); err != nil {
		return nil, err
	}
	if c.Manifests != "" {
		c.installed = slices.DeleteFunc(slices.Clone(c.first), object.isCRD)
		maps.Copy(apis, definedAPIs(c.first))
		return c, nil
	}
	r := Release{
		Name: c.Name, Namespace: c.Namespace, Archive: c.archive, Values: slices.Concat(c.values, placeholders),
		KubeVersion: cmp.Or(p.spec.KubeVersion, p.options.KubeVersion), APIVersions: slices.Sorted(maps.Keys(apis)),
		IncludeCRDs: true,
	}
	if c.first, err = p.template(ctx, r); err != nil {
		return nil, err
	}
	maps.Copy(apis, definedAPIs(c.first))
	r.IncludeCRDs = false
	r.APIVersions = slices.Sorted(maps.Keys(apis))
	if c.installed, err = p.template(ctx, r); err != nil {
		return nil, err
	}
	// Many charts have a migration job only in an upgrade. Others look up their own secrets then, which fails without
	// a cluster, so an error is not conclusive.
	r.IsUpgrade = true
	if c.upgraded, err = p.template(ctx, r); err != nil && ctx.Err() == nil {
		p.warnf("the images that only an upgrade uses are unknown, because it does not render: %v", err)
	}
	return c, context.Cause(ctx)
}

func (p *Plan) template(ctx context.Context, r Release) (objects []object, _ error) {
	text, err := p.options.Helm.Template(ctx, r)
	if err == nil {
		objects, err = parseManifests(text)
	}
	if err != nil {
		return nil, fmt.Errorf("chart %s: %w", r.Name, err)
	}
	return objects, nil
}

// loadChart sets a chart's archive and files, and also its objects if it consists of plain manifests.
func (p *Plan) loadChart(ctx context.Context, c *chart) (err error) {
	local := p.spec.path(cmp.Or(c.Chart, c.Manifests))
	switch info, missing := os.Stat(local); {
	case c.isRemote():
		c.archive, err = p.options.Helm.Pull(ctx, c.Chart, c.Repo, p.lockedVersion(c.ChartSpec))
	case c.Manifests != "":
		if c.archive, c.first, err = wrapManifests(c.Name, local); err != nil {
			return c.at.errorf("%w", err)
		}
	case errors.Is(missing, os.ErrNotExist):
		return c.at.errorf("%s does not exist; to download the chart, set `repo` to its repository's URL", local)
	case missing == nil && info.IsDir():
		if _, err := os.Stat(filepath.Join(local, "Chart.yaml")); errors.Is(err, os.ErrNotExist) {
			return c.at.errorf("%s has no Chart.yaml; for plain YAML files, use `manifests` instead of `chart`", local)
		}
		c.archive, err = p.options.Helm.Package(ctx, local)
	default:
		c.archive, err = os.ReadFile(local)
	}
	if err != nil {
		return fmt.Errorf("chart %s: %w", c.Name, err)
	}
	if c.files, err = readArchive(c.archive); err != nil {
		return c.at.errorf("chart %s is not a valid archive: %w", c.Name, err)
	}
	if c.isRemote() {
		return p.pinChart(c)
	}
	return nil
}

// source identifies a remote chart in the lock file. It changes when the user asks for another chart or version.
func (c ChartSpec) source() string {
	return withoutUserinfo(strings.TrimSpace(c.Repo + " " + c.Chart + " " + c.Version))
}

// lockedVersion returns the version of a remote chart to download.
func (p *Plan) lockedVersion(c ChartSpec) string {
	if hasTag(c.Chart) { // Helm takes no second version
		return c.Version
	}
	return cmp.Or(p.spec.lock.Charts[c.source()].Version, c.Version)
}

// pinChart records a downloaded chart, which must match the lock file. Repositories serve no chart by digest.
func (p *Plan) pinChart(c *chart) error {
	var metadata struct{ Version string }
	for name, text := range c.files {
		if isRoot, _ := path.Match("*/Chart.yaml", name); isRoot {
			_ = yaml.Unmarshal(text, &metadata) // the version stays empty
		}
	}
	if !chartVersionSyntax.MatchString(metadata.Version) {
		return c.at.errorf("chart %s has no valid version in its Chart.yaml", c.Name)
	}
	pin := chartPin{Version: metadata.Version, Digest: fmt.Sprintf("sha256:%x", sha256.Sum256(c.archive))}
	if locked, isLocked := p.spec.lock.Charts[c.source()]; isLocked && locked != pin {
		return p.spec.lock.at("charts", c.source()).errorf("chart %s has changed in its repository: it is now "+
			"version %s with the digest %.19s. To accept that, delete this entry", c.Name, pin.Version, pin.Digest)
	}
	p.pins.Charts[c.source()] = pin
	return nil
}
