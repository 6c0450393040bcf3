package contract

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s/upstream"
	"github.com/muster-edge/muster/upgrade/boot"
)

func TestNotes_WarnOfManifestWithData(t *testing.T) {
	for _, tc := range []struct{ name, text, kind string }{
		{"app.yaml", "kind: ConfigMap\n---\n# nothing\n---\nkind: PersistentVolumeClaim\n", "PersistentVolumeClaim"},
		{"shop/app.json", `{"kind": "List", "items": [{"kind": "Pod"}, {"kind": "Namespace"}]}`, "Namespace"},
		{"app.yml", "kind: ConfigMap\ndata:\n  kind: Namespace\n", ""},
		{"app.txt", "kind: Namespace\n", ""},
	} {
		root, name := t.TempDir(), upstream.ManifestsDir+"/"+tc.name
		writeFile(t, root, name, tc.text)
		notes := Notes(root, boot.NewLayout(nil))
		if tc.kind == "" {
			require.Empty(t, notes, "a manifest is not hidden")
			continue
		}
		require.Len(t, notes, 1, name)
		require.Equal(t, name, notes[0].Path)
		require.Contains(t, notes[0].Reason, tc.kind)
	}
}

func TestNotes_NameFilesOfK3sThatNoBootCopies(t *testing.T) {
	const link, chart = upstream.ManifestsDir + "/link.yaml", upstream.ServerDir + "/static/app.tgz"
	root := t.TempDir()
	writeFile(t, root, upstream.ManifestsDir+"/app.yaml", "kind: Pod")
	writeFile(t, root, chart, "x")
	symlink(t, root, link, "/usr/share/app.yaml")
	notes := Notes(root, boot.NewLayout(nil))
	require.Len(t, notes, 1)
	require.Contains(t, notes[0].Reason, "image's "+link+", "+chart+";")
	require.NotContains(t, notes[0].Reason, "/usr/lib", "K3s reads nothing there")
}

func FuzzFindDataKind(f *testing.F) {
	f.Add([]byte("kind: List\nitems: [{kind: Namespace}]"))
	f.Fuzz(func(_ *testing.T, text []byte) { findDataKind(text) })
}
