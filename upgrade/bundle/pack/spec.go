package pack

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"gopkg.in/yaml.v3"

	"github.com/muster-edge/muster/internal/imageref"
	"github.com/muster-edge/muster/upgrade/bundle"
	"github.com/muster-edge/muster/upgrade/image"
)

// ErrSpec means that bundle.yaml is invalid, or names a file that cannot be read.
var ErrSpec = errors.New("invalid bundle file")

// Spec is the content of bundle.yaml. docs/reference/bundle.md describes the keys.
type Spec struct {
	Version    string      `yaml:"version"`
	Rollback   bool        `yaml:"rollback"`
	System     string      `yaml:"system"`
	Platforms  []string    `yaml:"platforms"`
	Charts     []ChartSpec `yaml:"charts"`
	Images     []ImageSpec `yaml:"images"`
	SkipImages []string    `yaml:"skip_images"`

	dir string // relative paths start here
}

// ChartSpec is an entry of charts. It has either Chart or Manifests.
type ChartSpec struct {
	Name              string `yaml:"name"`
	Namespace         string `yaml:"namespace"`
	Chart             string `yaml:"chart"`
	Repo              string `yaml:"repo"`
	Version           string `yaml:"version"`
	Manifests         string `yaml:"manifests"`
	Values            string `yaml:"values"`
	PlaceholderValues string `yaml:"placeholder_values"`
}

// isRemote reports whether Helm must download the chart.
func (c ChartSpec) isRemote() bool { return c.Repo != "" || strings.Contains(c.Chart, "://") }

// ImageSpec is an entry of images: a name, or a mapping that also says where to read the image.
type ImageSpec struct {
	Name string `yaml:"name"`
	From string `yaml:"from"`
}

// UnmarshalYAML has the older signature, because only that one rejects unknown keys.
func (i *ImageSpec) UnmarshalYAML(unmarshal func(any) error) error {
	if unmarshal(&i.Name) == nil {
		return nil
	}
	type mapping ImageSpec
	return unmarshal((*mapping)(i))
}

// Load reads and validates bundle.yaml. Errors are [ErrSpec].
func Load(path string) (*Spec, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrSpec, err)
	}
	s, err := parse(text)
	if err == nil {
		s.dir, err = filepath.Abs(filepath.Dir(path))
	}
	if err != nil {
		return nil, fmt.Errorf("%w %s: %w", ErrSpec, path, err)
	}
	return s, nil
}

// yamlWording replaces the parts of the YAML library's messages that name Go types.
var yamlWording = []struct {
	pattern *regexp.Regexp
	with    string
}{
	{regexp.MustCompile(`field (\S+) not found in type \S+`), `unknown key "$1"`},
	{regexp.MustCompile(`cannot unmarshal .* into \[\]\S+`), "expected a list"},
	{regexp.MustCompile(`cannot unmarshal .* into pack\.\S+`), "expected a mapping"},
	{regexp.MustCompile(`cannot unmarshal .* into (string|bool)`), "expected a $1"},
}

func parse(text []byte) (*Spec, error) {
	s := &Spec{Rollback: true}
	decoder := yaml.NewDecoder(bytes.NewReader(text))
	decoder.KnownFields(true)
	err := decoder.Decode(s)
	if mismatch, ok := errors.AsType[*yaml.TypeError](err); ok {
		message := mismatch.Errors[0]
		for _, w := range yamlWording {
			message = w.pattern.ReplaceAllString(message, w.with)
		}
		return nil, errors.New(message)
	}
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	if !errors.Is(decoder.Decode(new(any)), io.EOF) {
		return nil, errors.New("it must contain only one YAML document")
	}
	return s, s.validate()
}

// validate checks what [bundle.Builder] does not, and normalizes the image names.
func (s *Spec) validate() (err error) {
	if len(s.Charts)+len(s.Images) == 0 {
		return errors.New("it lists neither charts nor images")
	}
	for n, c := range s.Charts {
		if err := c.validate(); err != nil {
			return fmt.Errorf("charts[%d]: %w", n, err)
		}
	}
	listed := map[string]bool{}
	normalize := func(name *string) error {
		if *name, err = bundle.NormalizeName(*name); err == nil && listed[*name] {
			return fmt.Errorf("%s is listed twice", *name)
		}
		listed[*name] = true
		return err
	}
	for n := range s.Images {
		if err := normalize(&s.Images[n].Name); err != nil {
			return fmt.Errorf("images[%d]: %w", n, err)
		}
	}
	for n := range s.SkipImages {
		if err := normalize(&s.SkipImages[n]); err != nil {
			return fmt.Errorf("skip_images[%d]: %w", n, err)
		}
	}
	return nil
}

func (c ChartSpec) validate() error {
	switch {
	case c.Name == "" || c.Namespace == "":
		return errors.New("name and namespace are required")
	case (c.Chart == "") == (c.Manifests == ""):
		return errors.New("set either chart or manifests")
	case c.Manifests != "" && c != ChartSpec{Name: c.Name, Namespace: c.Namespace, Manifests: c.Manifests}:
		return errors.New("manifests are not templates, so they take no values, repo or version")
	case c.Version != "" && !c.isRemote():
		return errors.New("version applies only to a chart with repo, or with an oci:// URL")
	}
	return nil
}

// path resolves a path in bundle.yaml.
func (s *Spec) path(name string) string {
	if filepath.IsAbs(name) {
		return name
	}
	return filepath.Join(s.dir, name)
}

// readOptional returns the content of a file that bundle.yaml names, or nothing if name is empty.
func (s *Spec) readOptional(name string) ([]byte, error) {
	if name == "" {
		return nil, nil
	}
	text, err := os.ReadFile(s.path(name))
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrSpec, err)
	}
	return text, nil
}

// openImage opens an image that bundle.yaml refers to.
func (s *Spec) openImage(ctx context.Context, ref string, o image.Options) (*image.Artifact, error) {
	if scheme, location, _ := imageref.Split(ref); scheme == imageref.Layout && location != "" {
		ref = scheme + ":" + s.path(location)
	}
	source, err := image.Parse(ref)
	if err != nil {
		return nil, err
	}
	artifact, err := source.OpenArtifact(ctx, o)
	if errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("%w: %w", ErrSpec, err)
	}
	return artifact, err
}
