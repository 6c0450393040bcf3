// Package pack builds a bundle from bundle.yaml. It runs Helm to package and render the charts, finds the images that
// they use, and copies those and the OS image with a [bundle.Builder].
package pack

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/muster-edge/muster/internal/imageref"
	"github.com/muster-edge/muster/upgrade/bundle"
	"github.com/muster-edge/muster/upgrade/image"
)

// Options configures [Pack].
type Options struct {
	Layout  string // OCI layout directory to write
	Archive string // optional path of an OCI archive
	Helm    Helm
	// Images configures how images are read. Its Key applies only to the OS image, and its Progress must be set.
	Images image.Options
}

// Helm packages and renders charts.
type Helm interface {
	// Package returns the archive of a chart directory.
	Package(ctx context.Context, dir string) ([]byte, error)
	// Pull downloads a chart's archive. repo and version may be empty.
	Pull(ctx context.Context, chart, repo, version string) ([]byte, error)
	// Template returns the manifests of a release, with its hooks and without its tests. Later values take precedence.
	Template(ctx context.Context, name, namespace string, archive []byte, values ...[]byte) ([]byte, error)
}

// Pack writes the bundle and returns its digest. It renders all charts before it downloads a layer. On failure, an
// existing bundle or archive at the destination stays intact.
func Pack(ctx context.Context, s *Spec, o Options) (_ v1.Hash, err error) {
	p := packer{spec: s, Options: o, images: map[string]string{}}
	platforms := s.Platforms
	var system *image.Artifact
	if s.System != "" {
		if system, err = p.openSystem(ctx); err != nil {
			return v1.Hash{}, fmt.Errorf("system: %w", err)
		}
		defer func() { err = errors.Join(err, system.Close()) }()
		if len(platforms) == 0 {
			platforms = system.Platforms(ctx)
		}
	}
	if len(platforms) == 0 {
		platforms = []string{image.DefaultPlatform()}
	}
	if p.builder, err = bundle.NewBuilder(o.Layout, s.Version, s.Rollback, platforms); err != nil {
		return v1.Hash{}, err
	}
	for _, c := range s.Charts {
		if err := p.addChart(ctx, c); err != nil {
			return v1.Hash{}, fmt.Errorf("chart %s: %w", c.Name, err)
		}
	}
	if err := p.addImages(ctx, platforms[0]); err != nil {
		return v1.Hash{}, err
	}
	if system != nil {
		p.report(systemStep)
		if err := p.builder.SetSystem(ctx, system); err != nil {
			return v1.Hash{}, fmt.Errorf("system %s: %w", s.System, err)
		}
	}
	p.report("write the bundle")
	return p.builder.Commit(ctx, o.Archive)
}

const systemStep = "copy the OS image"

type packer struct {
	Options
	spec    *Spec
	builder *bundle.Builder
	images  map[string]string // the first chart that uses each image, by normalized name
}

func (p packer) report(step string) { p.Images.Progress(image.Progress{Step: step}) }

// imageOptions returns the options for reading one image, whose progress is reported under the given step.
func (p packer) imageOptions(step, platform string) image.Options {
	o := p.Images
	o.Key, o.Platform = nil, platform
	o.Progress = func(at image.Progress) {
		if at.Total > 0 { // not a warning
			at.Step = step
		}
		p.Images.Progress(at)
	}
	return o
}

func (p packer) openSystem(ctx context.Context) (*image.Artifact, error) {
	p.report("open " + p.spec.System)
	o := p.imageOptions(systemStep, cmp.Or(p.spec.Platforms...))
	o.Key = p.Images.Key
	return p.spec.openImage(ctx, p.spec.System, o)
}

func (p packer) addChart(ctx context.Context, c ChartSpec) error {
	p.report("render chart " + c.Name)
	values, err := p.spec.readOptional(c.Values)
	if err != nil {
		return err
	}
	placeholders, err := p.spec.readOptional(c.PlaceholderValues)
	if err != nil {
		return err
	}
	archive, rendered, err := p.chartArchive(ctx, c)
	if err != nil {
		return err
	}
	if err := p.builder.AddChart(c.Name, c.Namespace, archive, string(values)); err != nil {
		return err
	}
	if c.Manifests == "" {
		if rendered, err = p.Helm.Template(ctx, c.Name, c.Namespace, archive, values, placeholders); err != nil {
			return err
		}
	}
	names, err := findImages(rendered)
	for _, name := range names {
		p.images[name] = cmp.Or(p.images[name], c.Name)
	}
	return err
}

// chartArchive returns a chart's archive, and also the objects if it consists of plain manifests.
func (p packer) chartArchive(ctx context.Context, c ChartSpec) (archive, manifests []byte, err error) {
	if c.isRemote() {
		archive, err = p.Helm.Pull(ctx, c.Chart, c.Repo, c.Version)
		return archive, nil, err
	}
	path := p.spec.path(cmp.Or(c.Chart, c.Manifests))
	info, err := os.Stat(path)
	switch {
	case errors.Is(err, os.ErrNotExist) && c.Manifests == "":
		err = fmt.Errorf("%w: %s does not exist; to download the chart, set `repo` to its repository's URL", ErrSpec, path)
	case err != nil:
		err = fmt.Errorf("%w: %w", ErrSpec, err)
	case c.Manifests != "":
		return wrapManifests(c.Name, path)
	case info.IsDir():
		archive, err = p.Helm.Package(ctx, path)
	default:
		archive, err = os.ReadFile(path)
	}
	return archive, nil, err
}

// addImages copies the images that the charts use and those that bundle.yaml lists.
func (p packer) addImages(ctx context.Context, platform string) error {
	sources := map[string]string{}
	for name := range p.images {
		sources[name] = imageref.InRegistry(name)
	}
	for _, i := range p.spec.Images {
		sources[i.Name] = cmp.Or(i.From, imageref.InRegistry(i.Name))
	}
	for _, name := range p.spec.SkipImages {
		if p.images[name] == "" { // after a chart's upgrade, the image's new tag would be packed
			return fmt.Errorf("%w: skip_images lists %s, which no chart uses; the charts use %q",
				ErrSpec, name, slices.Sorted(maps.Keys(p.images)))
		}
		delete(sources, name)
	}
	for n, name := range slices.Sorted(maps.Keys(sources)) {
		step := fmt.Sprintf("copy image %d of %d: %s", n+1, len(sources), name)
		p.report(step)
		if err := p.addImage(ctx, name, sources[name], p.imageOptions(step, platform)); err != nil {
			if errors.Is(err, image.ErrNotFound) && sources[name] == imageref.InRegistry(name) {
				err = fmt.Errorf("%w; if it is a local build, `docker save` it and list it in `images` with `from`", err)
			}
			if chart := p.images[name]; chart != "" {
				name += " of chart " + chart
			}
			return fmt.Errorf("image %s: %w", name, err)
		}
	}
	return nil
}

func (p packer) addImage(ctx context.Context, name, from string, o image.Options) error {
	artifact, err := p.spec.openImage(ctx, from, o)
	if err != nil {
		return err
	}
	return errors.Join(p.builder.AddImage(ctx, name, artifact), artifact.Close())
}
