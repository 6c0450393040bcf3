// Package deploy is K3s's deploy controller (pkg/deploy): it writes the bundled manifests to server/manifests and
// applies every manifest in that directory.
package deploy

import (
	"embed"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

//go:embed manifests/*.yaml
var bundled embed.FS

// Stage overwrites the bundled manifests in dir, except those named in skip, as K3s does at each start
// (pkg/deploy/stage.go). variables replaces placeholders such as %{CLUSTER_DNS}%. The manifests in the directory
// addons, unless that is "", add to the embedded ones or replace them.
func Stage(dir, addons string, variables *strings.Replacer, skip []string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	if err := stage(dir, bundled, variables, skip); err != nil || addons == "" {
		return err
	}
	return stage(dir, os.DirFS(addons), variables, skip)
}

func stage(dir string, source fs.FS, variables *strings.Replacer, skip []string) error {
	entries, err := fs.ReadDir(source, "manifests")
	if err != nil {
		return err
	}
	for _, entry := range entries {
		name := entry.Name()
		if slices.Contains(skip, name) || slices.Contains(skip, strings.TrimSuffix(name, ".yaml")) {
			continue
		}
		text, err := fs.ReadFile(source, "manifests/"+name)
		if err != nil {
			return err
		}
		if err := os.WriteFile(filepath.Join(dir, name), []byte(variables.Replace(string(text))), 0o600); err != nil {
			return fmt.Errorf("failed to write to %s: %w", name, err)
		}
	}
	return nil
}
