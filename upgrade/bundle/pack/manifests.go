package pack

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/yaml"

	"github.com/muster-edge/muster/upgrade/bundle"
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
		if o.kind() != "List" {
			all = append(all, o)
			continue
		}
		items, _ := o.fields["items"].([]any)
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

// findImages returns the normalized names of the images in a stream of objects, sorted.
func findImages(manifests []byte) ([]string, error) {
	objects, err := parseObjects(manifests)
	if err != nil {
		return nil, err
	}
	found := map[string]bool{}
	for _, o := range objects {
		if o.isCRD() { // a schema's defaults and examples start no pod
			continue
		}
		for _, text := range podImages(o.fields) {
			switch name, err := bundle.NormalizeName(text); {
			case err == nil:
				found[name] = true
			case !o.isCustom(): // policies and workflows have patterns and variables in place of names
				return nil, fmt.Errorf("%s %q: %w", o.kind(), stringAt(o.fields, "metadata", "name"), err)
			}
		}
		// Operators conventionally take their operand from these keys. They may also mean something else, so only a
		// name with a tag or digest counts.
		for _, key := range []string{"image", "imageName"} {
			text := stringAt(o.fields, "spec", key)
			if name, err := bundle.NormalizeName(text); err == nil && strings.Contains(path.Base(text), ":") {
				found[name] = true
			}
		}
	}
	return slices.Sorted(maps.Keys(found)), nil
}

// podImages returns the images of the containers and image volumes at any depth, because custom resources embed pod
// templates too.
func podImages(value any) (names []string) {
	switch value := value.(type) {
	case []any:
		for _, item := range value {
			names = append(names, podImages(item)...)
		}
	case map[string]any:
		for key, child := range value {
			items, _ := child.([]any)
			for _, item := range items {
				switch key {
				case "containers", "initContainers", "ephemeralContainers":
					names = append(names, stringAt(item, "image"))
				case "volumes":
					names = append(names, stringAt(item, "image", "reference"))
				}
			}
			names = append(names, podImages(child)...)
		}
	}
	return slices.DeleteFunc(names, func(name string) bool { return name == "" })
}

// includeManifests is the template of a chart for plain manifests. They are data files, so that "{{" in a ConfigMap is
// not evaluated.
const includeManifests = `{{- range $path, $_ := .Files.Glob "manifests/*" }}
---
{{ $.Files.Get $path }}
{{- end }}
`

// wrapManifests returns a chart with the objects in a file or directory tree, and those objects as one stream. CRDs go
// to crds/, because they must exist before Helm can install their resources.
func wrapManifests(name, root string) (archive, stream []byte, _ error) {
	objects, err := readManifests(root)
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
		stream = fmt.Appendf(stream, "%s\n---\n", o.text)
	}
	archive, err = bundle.ChartArchive(files)
	return archive, stream, err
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
	objects, err := parseObjects(text)
	if err == nil {
		objects, err = expandLists(objects)
	}
	for n, o := range objects {
		if o.kind() == "" || stringAt(o.fields, "apiVersion") == "" {
			return nil, fmt.Errorf("object %d has no kind or no apiVersion", n+1)
		}
	}
	return objects, err
}
