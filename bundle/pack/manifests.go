package pack

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/yaml"

	"github.com/muster-edge/muster/bundle"
	"github.com/muster-edge/muster/internal/sanitize"
)

// object is one Kubernetes object, and the YAML document that it was read from.
type object struct {
	fields map[string]any
	text   []byte
}

// stringAt returns the string at a path of keys, or "" if there is none.
func stringAt(value any, keys ...string) string {
	for _, key := range keys {
		fields, _ := value.(map[string]any)
		value = fields[key]
	}
	text, _ := value.(string)
	return text
}

func (o object) kind() string { return stringAt(o.fields, "kind") }

func (o object) name() string { return stringAt(o.fields, "metadata", "name") }

// String returns the object's kind and name, such as "Deployment/till".
func (o object) String() string { return sanitize.Line(o.kind() + "/" + o.name()) }

// api returns the object's API version and kind as Helm's capabilities list them, such as "apps/v1/Deployment".
func (o object) api() string { return stringAt(o.fields, "apiVersion") + "/" + o.kind() }

func (o object) isHook() bool {
	return stringAt(o.fields, "metadata", "annotations", "helm.sh/hook") != ""
}

func (o object) isCRD() bool { return o.kind() == "CustomResourceDefinition" }

// isCustom reports whether o may be a custom resource. The API groups of Kubernetes's own workloads have no dot.
func (o object) isCustom() bool { return strings.Contains(stringAt(o.fields, "apiVersion"), ".") }

// parseObjects parses a YAML stream as kubectl and Helm do. It skips empty documents.
func parseObjects(text []byte) (all []object, _ error) {
	documents := yaml.NewYAMLReader(bufio.NewReader(bytes.NewReader(text)))
	for n := 1; ; n++ {
		text, err := documents.Read()
		if errors.Is(err, io.EOF) {
			return all, nil
		}
		o := object{text: text}
		if err == nil {
			err = yaml.Unmarshal(text, &o.fields)
		}
		if err != nil {
			return nil, fmt.Errorf("document %d: %w", n, err)
		}
		if len(o.fields) > 0 {
			all = append(all, o)
		}
	}
}

// expandLists replaces each List, such as the output of `kubectl get -o yaml`, by its items.
func expandLists(objects []object) (all []object, _ error) {
	for _, o := range objects {
		items, hasItems := o.fields["items"].([]any)
		if isList := o.kind() == "List" || (hasItems && strings.HasSuffix(o.kind(), "List")); !isList {
			all = append(all, o)
			continue
		}
		for _, item := range items {
			text, err := json.Marshal(item)
			if err != nil {
				return nil, err
			}
			fields, _ := item.(map[string]any)
			all = append(all, object{fields: fields, text: text})
		}
	}
	return all, nil
}

// parseManifests returns the objects in a YAML stream, with the items of each List in its place.
func parseManifests(text []byte) ([]object, error) {
	objects, err := parseObjects(text)
	if err != nil {
		return nil, err
	}
	return expandLists(objects)
}

// includeManifests is the template of a chart for plain manifests. They are data files, so that "{{" in a ConfigMap is
// not evaluated.
const includeManifests = `{{- range $path, $_ := .Files.Glob "manifests/*" }}
---
{{ $.Files.Get $path }}
{{- end }}
`

// wrapManifests returns a chart with the objects in a file or directory tree, and those objects. CRDs go to
// crds/, because they must exist before Helm can install their resources.
func wrapManifests(name, root string) (archive []byte, objects []object, err error) {
	objects, err = readManifests(root)
	if err != nil {
		return nil, nil, err
	}
	if len(objects) == 0 {
		return nil, nil, fmt.Errorf("%s contains no Kubernetes objects in .yaml, .yml or .json files", root)
	}
	files := map[string][]byte{
		name + "/Chart.yaml":               fmt.Appendf(nil, "apiVersion: v2\nname: %q\nversion: 0.0.0\n", name),
		name + "/templates/manifests.yaml": []byte(includeManifests),
	}
	for n, o := range objects {
		dir := "manifests"
		if o.isCRD() {
			dir = "crds"
		}
		files[fmt.Sprintf("%s/%s/%05d.yaml", name, dir, n)] = o.text
	}
	archive, err = bundle.ChartArchive(files)
	return archive, objects, err
}

// readManifests returns the objects in a file, or in the manifests below a directory, in lexical order. It skips hidden
// files and directories.
func readManifests(root string) (all []object, _ error) {
	root, err := filepath.EvalSymlinks(root)
	if err != nil {
		return nil, err
	}
	err = filepath.WalkDir(root, func(file string, entry fs.DirEntry, err error) error {
		isHidden := file != root && strings.HasPrefix(filepath.Base(file), ".")
		isManifest := file == root || slices.Contains([]string{".yaml", ".yml", ".json"}, filepath.Ext(file))
		switch {
		case err != nil:
			return err
		case isHidden && entry.IsDir():
			return fs.SkipDir
		case isHidden || entry.IsDir() || !isManifest:
			return nil
		}
		objects, err := readManifest(file)
		if err != nil {
			return fmt.Errorf("%s: %w", file, err)
		}
		all = append(all, objects...)
		return nil
	})
	return all, err
}

func readManifest(file string) ([]object, error) {
	if strings.HasPrefix(filepath.Base(file), "kustomization.") {
		return nil, errors.New("kustomizations are not built; pack the output of `kubectl kustomize` instead")
	}
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	objects, err := parseManifests(text)
	for n, o := range objects {
		if o.kind() == "" || stringAt(o.fields, "apiVersion") == "" {
			return nil, fmt.Errorf("object %d has no kind or no apiVersion", n+1)
		}
	}
	return objects, err
}
