// Package shop runs docs/examples/shop in the lab, which has no registry and no chart repository.
package shop

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"

	"go.yaml.in/yaml/v3"
)

// Builds are the directories that e2e/postgres/build and e2e/shop/build print.
type Builds struct{ Postgres, Till string }

var operatorImageRE = regexp.MustCompile(`ghcr\.io/cloudnative-pg/cloudnative-pg:\S+`)

// UseLocalBuilds makes the copy of the example in dir take the operator's chart and all images from builds. Without
// builds.Till, the caller must have removed the till from the bundle.
func UseLocalBuilds(dir string, builds Builds) error {
	var bundle struct {
		Version        string
		Charts, Images []map[string]string
	}
	var db struct{ Image string }
	file := filepath.Join(dir, "bundle.yaml")
	release, err := os.ReadFile(builds.Postgres + "/chart/release.yaml")
	if err := errors.Join(err, readYAML(file, &bundle), readYAML(dir+"/db/values.yaml", &db)); err != nil {
		return fmt.Errorf("read the example: %w", err)
	}
	operator := bundle.Charts[0]
	operator["chart"] = builds.Postgres + "/chart"
	delete(operator, "repo")
	delete(operator, "version")
	if builds.Till != "" {
		bundle.Images[0]["from"] = "ocifile:" + builds.Till + "/till.tar"
	}
	bundle.Images = append(bundle.Images,
		map[string]string{"name": string(operatorImageRE.Find(release)), "from": "ocifile:" + builds.Postgres + "/operator.tar"},
		map[string]string{"name": db.Image, "from": "ocifile:" + builds.Postgres + "/postgres.tar"})
	text, err := yaml.Marshal(bundle)
	if err != nil {
		return err
	}
	return os.WriteFile(file, text, 0o600)
}

func readYAML(file string, into any) error {
	text, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	return yaml.Unmarshal(text, into)
}
