package repo

import (
	"encoding/json"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// requiredVersions returns the versions in a directory's go.mod, by module path.
func requiredVersions(t *testing.T, dir string) map[string]string {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), "go", "mod", "edit", "-json", dir+"/go.mod").Output()
	require.NoError(t, err)
	var file struct {
		Require []struct{ Path, Version string }
	}
	require.NoError(t, json.Unmarshal(out, &file))
	require.NotEmpty(t, file.Require)
	versions := map[string]string{}
	for _, required := range file.Require {
		versions[required.Path] = required.Version
	}
	return versions
}

// `make demo` builds these three modules. If they differ in one dependency, everything that imports it compiles twice.
func TestModules_ShareDependencyVersions(t *testing.T) {
	// The fake K3s chooses its own releases of Kubernetes and containerd, and these come with them.
	ownReleases := []string{"k8s.io/", "sigs.k8s.io/", "github.com/go-openapi/", "github.com/containerd/", "github.com/Microsoft/"}
	for _, c := range []struct {
		dir, follows string
		except       []string // prefixes of module paths
	}{
		{"e2e/k3slab", ".", ownReleases},
		{"e2e/k3slab/runtime", ".", ownReleases},
		{"e2e/k3slab/runtime", "e2e/k3slab", []string{"k8s.io/cri-api"}}, // containerd implements an older CRI
	} {
		wanted := requiredVersions(t, c.follows)
		for path, version := range requiredVersions(t, c.dir) {
			isExempt := slices.ContainsFunc(c.except, func(prefix string) bool { return strings.HasPrefix(path, prefix) })
			if want, shared := wanted[path]; shared && !isExempt && version != want {
				t.Errorf("%s/go.mod differs from %s/go.mod. Run: go get -C %s %s@%s", c.dir, c.follows, c.dir, path, want)
			}
		}
	}
}
