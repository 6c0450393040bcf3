package contract

import (
	"bytes"
	"path"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/k3s/upstream"
)

// dataKinds are the kinds of objects whose deletion deletes volumes.
var dataKinds = []string{"PersistentVolumeClaim", "Namespace"}

// isCopiedManifest reports whether every boot copies a file out of the image (see steps.Runner.CopyImageManifests).
func (r *rootDir) isCopiedManifest(name string) bool {
	st, err := r.Lstat(name)
	return err == nil && st.Mode&unix.S_IFMT == unix.S_IFREG && strings.HasPrefix(name, upstream.ManifestsDir+"/")
}

// manifestNotes names the manifests with an object that a rollback must not delete.
func manifestNotes(r *rootDir) (notes []Note) {
	for _, name := range filesBelow(r, upstream.ManifestsDir, nil) {
		if !slices.Contains(upstream.ManifestExtensions, path.Ext(name)) {
			continue
		}
		if kind := findDataKind(r.read(name)); kind != "" && len(notes) < maxListed {
			notes = append(notes, Note{sanitize.Truncate(name), "has a " + kind + ", which K3s deletes with its data when a " +
				"master starts with an image whose file lacks it, as in a rollback; ship an application with data in a " +
				"bundle (see docs/guides/applications.md)"})
		}
	}
	return notes
}

// findDataKind returns the first of [dataKinds] in a manifest, or "". It stops at a document that is not an object.
func findDataKind(manifest []byte) string {
	type object struct{ Kind string }
	for documents := yaml.NewDecoder(bytes.NewReader(manifest)); ; {
		var document struct {
			Kind  string
			Items []object // of a List
		}
		if documents.Decode(&document) != nil {
			return ""
		}
		for _, o := range append(document.Items, object{document.Kind}) {
			if slices.Contains(dataKinds, o.Kind) {
				return o.Kind
			}
		}
	}
}
