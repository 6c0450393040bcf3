package image

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	"go.yaml.in/yaml/v3"

	"github.com/muster-edge/muster/internal/registrykeys"
)

// RegistriesFile is K3s's configuration of registry mirrors, credentials and certificates. Muster uses it too, so that
// a machine has only one.
const RegistriesFile = "/etc/rancher/k3s/registries.yaml"

// maxRegistriesSize limits RegistriesFile, in bytes.
const maxRegistriesSize = 1 << 20

// registriesConfig is the format of RegistriesFile (docs.k3s.io/installation/private-registry).
type registriesConfig struct {
	path    string
	Mirrors map[string]struct {
		Endpoint []string
		Rewrite  map[string]string // repository regexp to replacement
	}
	Configs map[string]struct {
		Auth struct {
			Username, Password, Auth string
			IdentityToken            string `yaml:"identity_token"`
		}
		TLS struct {
			CA       string `yaml:"ca_file"`
			Cert     string `yaml:"cert_file"`
			Key      string `yaml:"key_file"`
			Insecure bool   `yaml:"insecure_skip_verify"`
		}
	}
}

// readRegistries parses the file, which may be missing. On error, it also returns the usable part. Errors never quote
// the file, which holds passwords.
func readRegistries(path string) (registriesConfig, error) {
	r := registriesConfig{path: path}
	if path == "" {
		return r, nil
	}
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return r, nil
	}
	if err == nil && info.Size() > maxRegistriesSize {
		err = fmt.Errorf("%s is larger than %d bytes", path, maxRegistriesSize)
	}
	var text []byte
	if err == nil {
		text, err = os.ReadFile(path)
	}
	if err != nil {
		return r, fmt.Errorf("read registries: %w", err)
	}
	if err := yaml.Unmarshal(text, &r); err != nil {
		return registriesConfig{path: path}, fmt.Errorf("read registries: %s is not in K3s's registries.yaml format "+
			"(mirrors and configs)",
			path)
	}
	for _, known := range append(slices.Sorted(maps.Keys(r.Mirrors)), slices.Sorted(maps.Keys(r.Configs))...) {
		if _, host, isURL := strings.Cut(known, "://"); isURL { // K3s would silently ignore it
			return r, fmt.Errorf("%s: registry names must not include a scheme; use %s",
				path, strings.TrimRight(host, "/"))
		}
	}
	if ignored := registrykeys.Ignored(text, &registriesConfig{}); len(ignored) > 0 {
		return r, fmt.Errorf("%s: %s", path, ignored[0])
	}
	return r, nil
}

// registryNames returns the keys under which the file may list a registry. Docker Hub has several.
func registryNames(host string) []string {
	if host == name.DefaultRegistry {
		return []string{"docker.io", host, "registry-1.docker.io", "*"}
	}
	return []string{host, "*"}
}

// mirrors returns the usable mirrors of a repository, and an error for the others.
func (r registriesConfig) mirrors(repo name.Repository, insecure bool) ([]*host, error) {
	for _, known := range registryNames(repo.RegistryStr()) {
		m, listed := r.Mirrors[known]
		if !listed {
			continue
		}
		repository := repo.RepositoryStr()
		for _, pattern := range slices.Sorted(maps.Keys(m.Rewrite)) {
			from, err := regexp.Compile(pattern)
			if err != nil {
				return nil, fmt.Errorf("%s: mirrors.%s.rewrite: invalid regular expression %q", r.path, known, pattern)
			}
			if from.MatchString(repository) {
				repository = from.ReplaceAllString(repository, m.Rewrite[pattern])
				break
			}
		}
		var hosts []*host
		var configErr error
		for _, endpoint := range m.Endpoint {
			at, plain, err := splitEndpoint(endpoint)
			if err != nil {
				configErr = errors.Join(configErr, fmt.Errorf("%s: mirrors.%s.endpoint: %w", r.path, known, err))
				continue
			}
			h, err := newHost(at+"/"+repository, insecure || plain)
			if err != nil {
				configErr = errors.Join(configErr, fmt.Errorf("%s: mirrors.%s: %w", r.path, known, err))
				continue
			}
			hosts = append(hosts, h)
		}
		return hosts, configErr
	}
	return nil, nil
}

// splitEndpoint returns an endpoint's host and repository prefix, and whether it uses plain HTTP.
func splitEndpoint(endpoint string) (at string, plain bool, err error) {
	if !strings.Contains(endpoint, "://") {
		endpoint = "https://" + endpoint
	}
	u, err := url.Parse(endpoint)
	if err != nil || u.Host == "" || !slices.Contains([]string{"https", "http"}, u.Scheme) {
		return "", false, errors.New("an endpoint must be a URL such as https://registry.example:5000")
	}
	prefix := strings.Trim(u.Path, "/")
	if prefix != "" {
		below, versioned := strings.CutPrefix(prefix+"/", "v2/")
		if !versioned {
			return "", false, fmt.Errorf("endpoint %s has an unsupported path; it must begin with /v2", u.Host)
		}
		prefix = strings.Trim(below, "/")
	}
	return strings.TrimSuffix(u.Host+"/"+prefix, "/"), u.Scheme == "http", nil
}

// credentialSources returns the file as a source of credentials, or nothing if there is no path.
func (r registriesConfig) credentialSources() []credentialSource {
	if r.path == "" {
		return nil
	}
	return []credentialSource{{r.path, func(_ context.Context, repo name.Repository) (credential, error) {
		for _, known := range registryNames(repo.RegistryStr()) {
			if c, listed := r.Configs[known]; listed {
				return credential{authn.AuthConfig{
					Username: c.Auth.Username, Password: c.Auth.Password, Auth: c.Auth.Auth,
					IdentityToken: c.Auth.IdentityToken,
				}, r.path}, nil
			}
		}
		return credential{}, nil
	}}}
}

// configure applies the file's TLS settings to a host.
func (r registriesConfig) configure(h *host) error {
	for _, known := range registryNames(h.repo.RegistryStr()) {
		c, listed := r.Configs[known]
		if !listed {
			continue
		}
		h.tls.InsecureSkipVerify = h.tls.InsecureSkipVerify || c.TLS.Insecure
		if c.TLS.CA != "" {
			text, err := os.ReadFile(c.TLS.CA)
			if err != nil {
				return fmt.Errorf("%s: configs.%s.tls.ca_file: %w", r.path, known, err)
			}
			if err := h.addRootCAs(c.TLS.CA, string(text)); err != nil {
				return fmt.Errorf("%s: configs.%s.tls.ca_file: %s %w", r.path, known, c.TLS.CA, err)
			}
		}
		if c.TLS.Cert != "" {
			own, err := tls.LoadX509KeyPair(c.TLS.Cert, c.TLS.Key)
			if err != nil {
				return fmt.Errorf("%s: configs.%s.tls.cert_file: %w", r.path, known, err)
			}
			h.tls.Certificates = []tls.Certificate{own}
		}
		return nil
	}
	return nil
}

// certDirs are where Docker and Podman look for a registry's CAs, as HOST/*.crt (containers-certs.d(5)).
var certDirs = []string{"/etc/docker/certs.d", "/etc/containers/certs.d"}

// addCertDirs trusts the host's CAs in certDirs.
func (h *host) addCertDirs() error {
	var errs []error
	for _, dir := range certDirs {
		dir = filepath.Join(dir, h.name())
		files, _ := fs.Glob(os.DirFS(dir), "*.crt") // the pattern is valid
		for _, file := range files {
			file = filepath.Join(dir, file)
			text, err := os.ReadFile(file)
			if err != nil {
				errs = append(errs, err)
			} else if err := h.addRootCAs(file, string(text)); err != nil {
				errs = append(errs, fmt.Errorf("%s %w", file, err))
			}
		}
	}
	return errors.Join(errs...)
}

// addRootCAs adds PEM certificates to the CAs that are trusted for this host. source names their origin in errors.
func (h *host) addRootCAs(source, certificates string) (err error) {
	if h.tls.RootCAs == nil {
		if h.tls.RootCAs, err = x509.SystemCertPool(); err != nil {
			return fmt.Errorf("read the system CA certificates: %w", err)
		}
	}
	if !h.tls.RootCAs.AppendCertsFromPEM([]byte(certificates)) {
		return errors.New("contains no PEM certificate")
	}
	if !slices.Contains(h.caSources, source) {
		h.caSources = append(h.caSources, source)
	}
	return nil
}
