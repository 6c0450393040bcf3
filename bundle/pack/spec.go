package pack

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/muster-edge/muster/bundle"
	"github.com/muster-edge/muster/upgrade/image"
)

// ErrSpec means that bundle.yaml, its lock file or a file that it names is invalid or cannot be read.
var ErrSpec = errors.New("invalid bundle file")

// Spec is the content of bundle.yaml. docs/reference/bundle.md describes the keys.
type Spec struct {
	Version    string      `yaml:"version"`
	Rollback   bool        `yaml:"rollback"`
	System     string      `yaml:"system"`
	Platforms  []string    `yaml:"platforms"`
	Charts     []ChartSpec `yaml:"charts"`
	Uninstall  []string    `yaml:"uninstall"`
	Images     []ImageSpec `yaml:"images"`
	SkipImages []string    `yaml:"skip_images"`

	KubeVersion string `yaml:"kube_version"`

	file yamlFile
	lock lockFile
}

// ChartSpec is an entry of charts. It has either Chart or Manifests.
type ChartSpec struct {
	Name              string `yaml:"name"`
	Namespace         string `yaml:"namespace"`
	Chart             string `yaml:"chart"`
	Repo              string `yaml:"repo"`
	Version           string `yaml:"version"`
	Manifests         string `yaml:"manifests"`
	Values            Files  `yaml:"values"`
	PlaceholderValues Files  `yaml:"placeholder_values"`

	Policy bundle.Policy `yaml:",inline"`
}

// isRemote reports whether Helm must download the chart.
func (c ChartSpec) isRemote() bool { return c.Repo != "" || strings.Contains(c.Chart, "://") }

// Files is one path, or a list of them.
type Files []string

// UnmarshalYAML accepts both forms.
func (f *Files) UnmarshalYAML(unmarshal func(any) error) error {
	var path string
	if unmarshal(&path) == nil {
		*f = Files{path}
		return nil
	}
	if err := unmarshal((*[]string)(f)); err != nil {
		return rewordMismatch(err, "expected the path of a values file, or a list of paths")
	}
	return nil
}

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

// Load reads and validates bundle.yaml and its lock file. Errors are [ErrSpec].
func Load(path string) (*Spec, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, inputError{err}
	}
	s, err := parse(path, text)
	if err != nil {
		return nil, err
	}
	s.lock, err = loadLock(strings.TrimSuffix(path, filepath.Ext(path)) + ".lock")
	return s, err
}

func parse(path string, text []byte) (s *Spec, err error) {
	s = &Spec{Rollback: true}
	if s.file, err = decodeFile(path, text, s); err != nil {
		return nil, err
	}
	if len(s.Charts)+len(s.Images) == 0 {
		return nil, s.file.at().errorf("the file lists neither charts nor images")
	}
	return s, errors.Join(s.validateHeader(), s.validateCharts(), s.normalizeImages())
}

var kubeVersionSyntax = regexp.MustCompile(`^v?1\.\d+(\.\d+([-+][\w.+-]+)?)?$`)

func (s *Spec) validateHeader() error {
	if err := bundle.ValidateVersion(s.Version); err != nil && s.Version != "" { // --version may supply it
		return s.file.at("version").errorf("%w", err)
	}
	if s.KubeVersion != "" && !kubeVersionSyntax.MatchString(s.KubeVersion) {
		return s.file.at("kube_version").errorf("%q is not a Kubernetes version, such as v1.36.3", s.KubeVersion)
	}
	for n, platform := range s.Platforms {
		if err := bundle.ValidatePlatform(platform); err != nil {
			return s.file.at("platforms", n).errorf("%w", err)
		}
	}
	return validateSource(s.file.at("system"), s.System)
}

// validateSource checks an optional image reference.
func validateSource(at position, ref string) error {
	if _, err := image.Parse(ref); err != nil && ref != "" {
		return at.errorf("%w", err)
	}
	return nil
}

func (s *Spec) validateCharts() error {
	var charts []bundle.Chart
	for n, c := range s.Charts {
		at := s.file.at("charts", n)
		if err := c.validate(); err != nil {
			return at.errorf("%w", err)
		}
		if slices.ContainsFunc(s.Charts[:n], func(other ChartSpec) bool { return other.Name == c.Name }) {
			return at.errorf("two charts are named %q", c.Name)
		}
		if n == bundle.MaxCharts {
			return at.errorf("a bundle has at most %d charts", bundle.MaxCharts)
		}
		charts = append(charts, bundle.Chart{Name: c.Name, Namespace: c.Namespace})
	}
	for n, release := range s.Uninstall {
		if err := bundle.ValidateUninstall(release, charts); err != nil {
			return s.file.at("uninstall", n).errorf("%w", err)
		}
	}
	return nil
}

// normalizeImages validates images and skip_images, and normalizes their names.
func (s *Spec) normalizeImages() error {
	listed := map[string]position{}
	normalize := func(name *string, at position) (err error) {
		if *name, err = bundle.NormalizeName(*name); err != nil {
			return at.errorf("%w", err)
		}
		if other, isListed := listed[*name]; isListed {
			return at.errorf("%s is also listed on line %d", *name, other.line)
		}
		listed[*name] = at
		return nil
	}
	for n, i := range s.Images {
		if err := normalize(&s.Images[n].Name, s.file.at("images", n)); err != nil {
			return err
		}
		if err := validateSource(s.file.at("images", n, "from"), i.From); err != nil {
			return err
		}
	}
	for n := range s.SkipImages {
		if err := normalize(&s.SkipImages[n], s.file.at("skip_images", n)); err != nil {
			return err
		}
	}
	return nil
}

func (c ChartSpec) validate() error {
	hasChartKeys := len(c.Values)+len(c.PlaceholderValues) > 0 || c.Repo != "" || c.Version != ""
	switch {
	case c.Name == "" || c.Namespace == "":
		return errors.New("name and namespace are required")
	case (c.Chart == "") == (c.Manifests == ""):
		return errors.New("set either chart or manifests")
	case c.Manifests != "" && hasChartKeys:
		return errors.New("manifests are not templates, so they take no values, repo or version")
	case c.Version != "" && !c.isRemote():
		return errors.New("version applies only to a chart with repo, or with an oci:// URL")
	}
	return bundle.ValidateChart(bundle.Chart{Name: c.Name, Namespace: c.Namespace})
}

// path resolves a path in bundle.yaml.
func (s *Spec) path(name string) string {
	if filepath.IsAbs(name) {
		return name
	}
	return filepath.Join(filepath.Dir(s.file.path), name)
}

// readValues returns the values files under a key of the nth chart. Each ends with a newline.
func (s *Spec) readValues(n int, key string, files Files) (all [][]byte, _ error) {
	for i, name := range files {
		text, err := os.ReadFile(s.path(name))
		if err != nil {
			return nil, s.file.at("charts", n, key, i).errorf("%w", err)
		}
		if err := validateValues(s.path(name), text); err != nil {
			return nil, err
		}
		text = bytes.TrimPrefix(text, []byte("\ufeff"))
		if !bytes.HasSuffix(text, []byte("\n")) {
			text = append(text, '\n')
		}
		all = append(all, text)
	}
	return all, nil
}

func validateValues(path string, text []byte) error {
	documents, err := parseDocuments(text)
	if err != nil {
		return locateError(path, text, err)
	}
	if !utf8.Valid(text) { // YAML also allows UTF-16
		return position{path, 1}.errorf("the file is not UTF-8")
	}
	for _, document := range documents {
		if err := document.Decode(new(map[string]any)); err != nil {
			return locateError(path, text, err)
		}
	}
	return nil
}
