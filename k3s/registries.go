package k3s

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"

	"go.yaml.in/yaml/v3"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/k3s/flags"
	"github.com/muster-edge/muster/k3s/upstream"
)

// registriesFile, in RunDir, is the user's registries.yaml with [Spec.Mirror] added. It may contain passwords.
const registriesFile = "k3s-registries.yaml"

// registries is the content of [upstream.RegistriesFile].
type registries struct {
	Mirrors map[string]registryMirror `yaml:"mirrors"`
	Configs map[string]struct {
		Auth map[string]string `yaml:"auth,omitempty"`
		TLS  *struct {
			CA       string `yaml:"ca_file,omitempty"`
			Cert     string `yaml:"cert_file,omitempty"`
			Key      string `yaml:"key_file,omitempty"`
			Insecure bool   `yaml:"insecure_skip_verify,omitempty"`
		} `yaml:"tls,omitempty"`
	} `yaml:"configs,omitempty"`
}

type registryMirror struct {
	Endpoints []string          `yaml:"endpoint"`
	Rewrites  map[string]string `yaml:"rewrite,omitempty"`
}

// readRegistries reads a registries.yaml, which may be missing.
func readRegistries(path string) (r registries, err error) {
	text, err := readUserFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return r, err
	}
	if yaml.Unmarshal(text, &r) != nil { // the error may quote a password
		return r, fmt.Errorf("%s is not in K3s's registries.yaml format (mirrors and configs)", path)
	}
	return r, nil
}

// withMirror returns r with endpoint as the first mirror of every registry. A registry that r names anywhere does not
// use the wildcard's mirrors, so it needs an entry of its own.
func (r registries) withMirror(endpoint string) registries {
	mirrors := map[string]registryMirror{upstream.AnyRegistry: {}}
	for host := range r.Configs {
		mirrors[host] = registryMirror{}
	}
	for host, mirror := range r.Mirrors {
		mirrors[host] = mirror
	}
	for host, mirror := range mirrors {
		mirror.Endpoints = slices.Concat([]string{endpoint}, mirror.Endpoints)
		mirrors[host] = mirror
	}
	r.Mirrors = mirrors
	return r
}

// writeRegistries writes registriesFile if the spec has a mirror, and returns the arguments that make K3s use it. They
// must follow the user's, which may name another file.
func (d *Driver) writeRegistries(spec Spec) (args []string, err error) {
	if spec.Mirror == "" {
		return nil, nil
	}
	userFile := upstream.RegistriesFile
	if named := flags.Values(slices.Concat(spec.fileFlags, parseArgs(spec.Args)), upstream.RegistriesFlag); len(named) > 0 {
		userFile = named[len(named)-1]
	}
	user, err := readRegistries(d.opts.Root + userFile)
	if err != nil {
		return nil, err
	}
	text, err := yaml.Marshal(user.withMirror(spec.Mirror))
	if err != nil {
		return nil, err
	}
	path := filepath.Join(d.opts.RunDir, registriesFile)
	if err = os.MkdirAll(d.opts.RunDir, 0o755); err == nil {
		_, err = durable.WriteIfChanged(path, text, 0o600)
	}
	if err != nil {
		return nil, fmt.Errorf("write K3s's registries: %w", err)
	}
	return []string{"--" + upstream.RegistriesFlag + "=" + path}, nil
}

// Rewrites are the user's rules that change the names of repositories in requests to mirrors, by registry. K3s applies
// them to [Spec.Mirror] too.
type Rewrites map[string]registryMirror

// ReadRewrites returns the rules with which K3s was configured. runDir is [Options.RunDir].
func ReadRewrites(runDir string) (Rewrites, error) {
	r, err := readRegistries(filepath.Join(runDir, registriesFile))
	return r.Mirrors, err
}

// Names returns the names under which containerd may ask a mirror for a repository of a registry.
func (r Rewrites) Names(registry, repository string) []string {
	mirror, listed := r[registry]
	if !listed {
		mirror = r[upstream.AnyRegistry]
	}
	names := []string{repository}
	for pattern, replacement := range mirror.Rewrites {
		if rule, err := regexp.Compile(pattern); err == nil {
			names = append(names, rule.ReplaceAllString(repository, replacement))
		}
	}
	return names
}
