package bundle

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/distribution/reference"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"go.yaml.in/yaml/v3"

	"github.com/muster-edge/muster/internal/sanitize"
)

const (
	maxCharts = 100
	// maxReleaseName is Helm's limit, and maxNamespace that of Kubernetes.
	maxReleaseName = 53
	maxNamespace   = 63
	// maxMetadataSize is what registries and package image accept for a manifest or a configuration.
	maxMetadataSize = 4 << 20
	maxBlobSize     = 1 << 40
)

var (
	versionSyntax  = regexp.MustCompile(`^\w[\w.+-]{0,62}$`)
	dnsLabelSyntax = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]*[a-z0-9])?$`)
	platformSyntax = regexp.MustCompile(`^linux/[a-z0-9]{1,16}$`)
	digestSyntax   = regexp.MustCompile(`^sha256:[0-9a-f]{64}$`)
)

// invalidf returns an [ErrInvalid]. The arguments may come from the bundle.
func invalidf(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrInvalid, sanitize.Line(fmt.Sprintf(format, args...)))
}

// NormalizeName returns the name under which containerd requests an image: "nginx" becomes
// "docker.io/library/nginx:latest". A name with both a tag and a digest loses the tag.
func NormalizeName(text string) (string, error) {
	ref, err := reference.ParseDockerRef(text)
	if err != nil {
		return "", fmt.Errorf("invalid image name %q", sanitize.Truncate(text))
	}
	return ref.String(), nil
}

func (a *Application) validate() error {
	if err := a.validateHeader(); err != nil {
		return err
	}
	if len(a.Charts)+len(a.Images) == 0 {
		return invalidf("it has neither charts nor images")
	}
	if len(a.Charts) > maxCharts {
		return invalidf("it has %d charts; the limit is %d", len(a.Charts), maxCharts)
	}
	charts := map[string]bool{}
	images := map[string]bool{}
	for _, c := range a.Charts {
		if charts[c.Name] {
			return invalidf("two charts are named %q", c.Name)
		}
		charts[c.Name] = true
		if err := c.validate(); err != nil {
			return err
		}
	}
	for _, i := range a.Images {
		if images[i.Name] {
			return invalidf("two images are named %q", i.Name)
		}
		images[i.Name] = true
		if err := i.validate(a.Platforms); err != nil {
			return err
		}
	}
	for _, b := range a.content(a.Platforms) {
		if err := b.validate(); err != nil {
			return err
		}
	}
	return a.validateUninstall()
}

func (a *Application) validateHeader() error {
	if !versionSyntax.MatchString(a.Version) {
		return invalidf("version %q must be 1 to 63 letters, digits and characters of \"_.+-\", such as v9", a.Version)
	}
	if len(a.Platforms) == 0 {
		return invalidf("it names no platform")
	}
	for n, platform := range a.Platforms {
		if !platformSyntax.MatchString(platform) {
			return invalidf("platform %q must be linux/ARCH, such as linux/arm64", platform)
		}
		if n > 0 && platform <= a.Platforms[n-1] {
			return invalidf("the platforms are not sorted and distinct")
		}
	}
	return nil
}

func (c Chart) validate() error {
	const label = "lower-case letters, digits and inner hyphens"
	switch {
	case !dnsLabelSyntax.MatchString(c.Name) || len(c.Name) > maxReleaseName:
		return invalidf("chart name %q must be 1 to %d %s", c.Name, maxReleaseName, label)
	case !dnsLabelSyntax.MatchString(c.Namespace) || len(c.Namespace) > maxNamespace:
		return invalidf("chart %s: namespace %q must be 1 to %d %s", c.Name, c.Namespace, maxNamespace, label)
	case c.Archive.MediaType != ChartType:
		return invalidf("chart %s: the archive has the media type %q", c.Name, c.Archive.MediaType)
	case !utf8.ValidString(c.Values): // YAML allows UTF-16, which JSON would corrupt
		return invalidf("chart %s: the values are not UTF-8", c.Name)
	case !isMapping(c.Values):
		return invalidf("chart %s: the values are not a YAML mapping with unique keys", c.Name)
	}
	return nil
}

// isMapping reports whether text is a YAML mapping with unique keys. The library's error would quote the values.
func isMapping(text string) bool {
	return yaml.Unmarshal([]byte(text), new(map[string]any)) == nil
}

func (i Image) validate(platforms []string) error {
	normal, err := NormalizeName(i.Name)
	_, pin, isPinned := strings.Cut(i.Name, "@")
	switch {
	case err != nil || normal != i.Name:
		return invalidf("image name %q is not fully qualified", i.Name)
	case isPinned && pin != i.Manifest.Digest.String():
		return invalidf("image %s has the digest %s", i.Name, i.Manifest.Digest)
	case !i.Manifest.IsManifest():
		return invalidf("image %s: the manifest has the media type %q", i.Name, i.Manifest.MediaType)
	case !slices.Equal(slices.Sorted(maps.Keys(i.Blobs)), platforms):
		return invalidf("image %s does not have exactly the platforms %q", i.Name, platforms)
	}
	return nil
}

func (b Blob) validate() error {
	limit := int64(maxBlobSize)
	if b.IsManifest() {
		limit = maxMetadataSize
	}
	if b.Size < 0 || b.Size > limit {
		return invalidf("blob %s has the size %d", b.Digest, b.Size)
	}
	return validateDigest(b.Digest)
}

// validateDigest rejects a digest that is unsafe as a file name.
func validateDigest(digest v1.Hash) error {
	if !digestSyntax.MatchString(digest.String()) {
		return invalidf("%q is not a SHA-256 digest", digest)
	}
	return nil
}
