// Package pack builds a bundle from bundle.yaml.
//
// [Load] reads that file and its lock file. [NewPlan] runs Helm to package and render the charts, checks them against
// the limits of a site, and finds their images. [Plan.Pack] copies those and the OS image with a [bundle.Builder], and
// pins their tags in the lock file. Only that last step needs a registry for images, or writes anything.
package pack

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"syscall"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/muster-edge/muster/bundle"
	"github.com/muster-edge/muster/internal/imageref"
	"github.com/muster-edge/muster/upgrade/image"
)

// Pack writes the bundle to an OCI layout directory, and also to an OCI archive unless that path is empty. It returns
// the bundle's digest. It finds every image before it writes anything. On failure, an existing bundle or archive at the
// destination stays intact.
func (p *Plan) Pack(ctx context.Context, layout, archive string) (_ v1.Hash, err error) {
	if err := p.CheckImages(); err != nil {
		return v1.Hash{}, err
	}
	sources := p.sources()
	defer func() {
		for _, s := range sources {
			err = errors.Join(err, s.close())
		}
	}()
	platforms, err := p.openAll(ctx, sources)
	if err != nil {
		return v1.Hash{}, err
	}
	builder, err := bundle.NewBuilder(layout, p.spec.Version, p.spec.Rollback, platforms)
	if err != nil {
		return v1.Hash{}, err
	}
	builder.SetUninstall(p.spec.Uninstall)
	for _, c := range p.charts {
		if err := builder.AddChart(c.Name, c.Namespace, c.archive, c.joinedValues(), c.Policy); err != nil {
			return v1.Hash{}, fmt.Errorf("chart %s: %w", c.Name, err)
		}
	}
	for _, s := range sources {
		p.report(s.step)
		if s.isSystem {
			err = builder.SetSystem(ctx, s.artifact)
		} else {
			err = builder.AddImage(ctx, s.name, s.artifact)
		}
		if err := errors.Join(err, s.close()); err != nil { // closing deletes its downloads
			return v1.Hash{}, fmt.Errorf("%s: %w", s.subject, err)
		}
	}
	p.report("write the bundle")
	digest, err := builder.Commit(ctx, archive)
	if err != nil {
		return v1.Hash{}, err
	}
	return digest, p.writeLock()
}

func (p *Plan) writeLock() error {
	wrote, err := p.spec.lock.update(p.pins)
	switch {
	case errors.Is(err, fs.ErrPermission), errors.Is(err, syscall.EROFS):
		p.warnf("%s is out of date and cannot be written, so the next bundle may get other content.",
			p.spec.lock.path)
	case err != nil:
		return fmt.Errorf("the bundle was written, but not its lock file: %w", err)
	case wrote:
		p.report("write " + p.spec.lock.path)
	}
	return nil
}

// source is an image to copy.
type source struct {
	name     string // normalized; empty for a local OS image
	ref      string // where to read it
	isSystem bool
	subject  string // for errors
	step     string // for progress
	artifact *image.Artifact
}

func (s *source) close() (err error) {
	if s.artifact != nil {
		err = s.artifact.Close()
		s.artifact = nil
	}
	return err
}

// sources returns the images to copy. The OS image comes first, because it determines the default platforms.
func (p *Plan) sources() (all []*source) {
	if ref := p.spec.System; ref != "" {
		s := &source{ref: ref, isSystem: true, step: "copy the OS image"}
		s.subject = fmt.Sprintf("%s: system", p.spec.file.at("system"))
		if scheme, location, _ := imageref.Split(ref); scheme == imageref.Registry {
			s.name, _ = bundle.NormalizeName(location)
		}
		all = append(all, s)
	}
	images := slices.DeleteFunc(p.Images(), func(i Image) bool { return i.Action != Include })
	for n, i := range images {
		s := &source{
			name: i.Name, ref: imageref.InRegistry(i.Name),
			subject: fmt.Sprintf("image %s of chart %s", i.Name, i.Chart),
			step:    fmt.Sprintf("copy image %d of %d: %s", n+1, len(images), i.Name),
		}
		at := slices.IndexFunc(p.spec.Images, func(listed ImageSpec) bool { return listed.Name == i.Name })
		if at >= 0 {
			s.ref = cmp.Or(p.spec.Images[at].From, s.ref)
			s.subject = fmt.Sprintf("%s: image %s", p.spec.file.at("images", at), i.Name)
		}
		all = append(all, s)
	}
	return all
}

// openAll opens the sources, checks that each has the bundle's platforms, and returns those. It downloads no layer.
func (p *Plan) openAll(ctx context.Context, sources []*source) ([]string, error) {
	platforms := p.spec.Platforms
	for n, s := range sources {
		if n == 0 {
			p.report("look up the images")
		}
		if err := p.open(ctx, s, cmp.Or(platforms...)); err != nil {
			return nil, err
		}
		if s.isSystem && len(platforms) == 0 {
			platforms = s.artifact.Platforms(ctx)
		}
		for _, platform := range orDefault(platforms) {
			if _, err := s.artifact.Contents(ctx, platform); err != nil {
				return nil, fmt.Errorf("%s: %w", s.subject, err)
			}
		}
	}
	return orDefault(platforms), nil
}

func orDefault(platforms []string) []string {
	if len(platforms) == 0 {
		return []string{image.DefaultPlatform()}
	}
	return platforms
}

// open opens a source with the content that the lock file has for it, and pins it.
func (p *Plan) open(ctx context.Context, s *source, platform string) (err error) {
	o := p.imageOptions(s, platform)
	ref := s.ref
	locked := p.spec.lock.Images[s.name]
	lockLine := p.spec.lock.at("images", s.name)
	scheme, location, _ := imageref.Split(ref)
	followsLock := locked != "" && scheme == imageref.Registry && !strings.Contains(location, "@")
	switch {
	case scheme == imageref.Layout:
		ref = scheme + ":" + p.spec.path(location)
	case followsLock:
		p.warnIfMoved(ctx, s, locked, o)
		ref += "@" + locked
	}
	from, err := image.Parse(ref)
	if err == nil {
		s.artifact, err = from.OpenArtifact(ctx, o)
	}
	switch isMissing := errors.Is(err, image.ErrNotFound); {
	case isMissing && followsLock:
		return lockLine.errorf("the registry no longer has the locked content of %s: %w. Use another tag. %s",
			s.name, err, unlockHint)
	case isMissing && ref == imageref.InRegistry(s.name):
		return fmt.Errorf("%s: %w; if it is a local build, `docker save` it and list it in `images` with `from`",
			s.subject, err)
	case errors.Is(err, fs.ErrNotExist):
		return inputError{fmt.Errorf("%s: %w", s.subject, err)}
	case err != nil:
		return fmt.Errorf("%s: %w", s.subject, err)
	}
	root, _ := s.artifact.Root()
	if locked != "" && locked != root.Digest.String() {
		return lockLine.errorf("%s was packed with other content than %s has. Give the image a new tag. %s",
			s.name, s.ref, unlockHint)
	}
	if s.name != "" && !strings.Contains(s.name, "@") {
		p.pins.Images[s.name] = root.Digest.String()
	}
	return nil
}

// unlockHint is conditional because a site refuses other content under a tag that it has (store.ErrTagReused).
const unlockHint = "If no site has the old content, you can delete this line instead"

// warnIfMoved tells the user about a rebuild, which may be a security update.
func (p *Plan) warnIfMoved(ctx context.Context, s *source, locked string, o image.Options) {
	current, err := image.Parse(s.ref)
	if err == nil {
		current, err = current.Pin(ctx, o)
	}
	// If the tag is gone, the locked content may still exist. Opening that reports any other error.
	if _, digest, _ := strings.Cut(current.String(), "@"); err == nil && digest != locked {
		p.warnf("%s has changed in its registry. The bundle keeps the content in %s. To use the new one, refer to it "+
			"as %[1]s@%[3]s", s.name, p.spec.lock.path, digest)
	}
}

// imageOptions returns the options for reading one image, whose progress is reported under its own step.
func (p *Plan) imageOptions(s *source, platform string) image.Options {
	o := p.options.Images
	o.Platform = platform
	if !s.isSystem {
		o.Key = nil
	}
	o.Progress = func(at image.Progress) {
		if at.Total > 0 { // not a warning
			at.Step = s.step
		}
		p.options.Images.Progress(at)
	}
	return o
}
