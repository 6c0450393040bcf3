package bundle

import (
	"encoding/json"
	"os"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/upgrade/image"
)

func fakeBlob(kind types.MediaType, content string) Blob {
	return Blob{MediaType: kind, Digest: digestOf([]byte(content)), Size: int64(len(content))}
}

func validApplication() *Application {
	return &Application{
		Version: "1.2.3+build", Platforms: []string{"linux/amd64"},
		Charts: []Chart{{Name: "till", Namespace: "shop", Archive: fakeBlob(ChartType, "chart"), Values: "a: 1"}},
		Images: []Image{{
			Name: "docker.io/library/nginx:1", Manifest: fakeBlob(types.DockerManifestSchema2, "manifest"),
			Blobs: map[string][]Blob{"linux/amd64": {fakeBlob(types.DockerLayer, "layer")}},
		}},
	}
}

func marshal(t testing.TB, value any) []byte {
	t.Helper()
	data, err := json.Marshal(value)
	require.NoError(t, err)
	return data
}

// manifestFor returns a manifest with the given configuration and the layers of validApplication.
func manifestFor(t testing.TB, config []byte) []byte {
	t.Helper()
	a := validApplication()
	return marshal(t, v1.Manifest{
		SchemaVersion: 2, Layers: a.layers(a.Platforms),
		Config: v1.Descriptor{MediaType: ApplicationType, Digest: digestOf(config), Size: int64(len(config))},
	})
}

func decodeConfig(t testing.TB, config []byte) (*Application, error) {
	t.Helper()
	return decode(manifestFor(t, config), func(v1.Descriptor) ([]byte, error) { return config, nil })
}

func TestDecode_RejectsInvalidApplications(t *testing.T) {
	valid := marshal(t, validApplication())
	_, err := decodeConfig(t, valid)
	require.NoError(t, err)
	for name, edit := range map[string]func(*Application){
		"no version":             func(a *Application) { a.Version = "" },
		"an escape in a version": func(a *Application) { a.Version = "v1\x1b[2J" },
		"no platform":            func(a *Application) { a.Platforms = nil },
		"a platform twice":       func(a *Application) { a.Platforms = append(a.Platforms, a.Platforms...) },
		"a missing platform":     func(a *Application) { a.Platforms = append(a.Platforms, "linux/arm64") },
		"no content":             func(a *Application) { a.Charts, a.Images = nil, nil },
		"a flag as a name":       func(a *Application) { a.Charts[0].Name = "--debug" },
		"a long name":            func(a *Application) { a.Charts[0].Name = strings.Repeat("a", 54) },
		"a path as a namespace":  func(a *Application) { a.Charts[0].Namespace = "../x" },
		"a chart twice":          func(a *Application) { a.Charts = append(a.Charts, a.Charts...) },
		"a list as values":       func(a *Application) { a.Charts[0].Values = "- secret" },
		"another archive type":   func(a *Application) { a.Charts[0].Archive.MediaType = types.OCILayer },
		"an unlisted blob":       func(a *Application) { a.Charts[0].Archive = fakeBlob(ChartType, "other") },
		"another size":           func(a *Application) { a.Images[0].Blobs["linux/amd64"][0].Size++ },
		"a negative size":        func(a *Application) { a.Charts[0].Archive.Size = -1 },
		"a path as a digest":     func(a *Application) { a.Charts[0].Archive.Digest.Hex = "../../etc/shadow" },
		"a short image name":     func(a *Application) { a.Images[0].Name = "nginx:1" },
		"an image twice":         func(a *Application) { a.Images = append(a.Images, a.Images...) },
		"a wrong pin":            func(a *Application) { a.Images[0].Name = "quay.io/a/b@" + digestOf(nil).String() },
		"a layer as a manifest":  func(a *Application) { a.Images[0].Manifest.MediaType = types.OCILayer },
	} {
		a := validApplication()
		edit(a)
		_, err := decodeConfig(t, marshal(t, a))
		require.ErrorIs(t, err, ErrInvalid, name)
		require.NotContains(t, err.Error(), "secret")
		require.NotContains(t, err.Error(), "\x1b")
	}
	for _, config := range []string{`{"newer":1,` + string(valid[1:]), string(valid) + "{}", "null", ""} {
		_, err := decodeConfig(t, []byte(config))
		require.ErrorIs(t, err, ErrInvalid, config)
	}
}

func TestLoadApplication_VerifiesDigests(t *testing.T) {
	config := marshal(t, validApplication())
	manifest := manifestFor(t, config)
	for damaged, want := range map[v1.Hash]error{{}: nil, digestOf(config): image.ErrDigest, digestOf(manifest): image.ErrDigest} {
		blobs := map[v1.Hash][]byte{digestOf(config): config, digestOf(manifest): manifest}
		blobs[damaged] = []byte("{}")
		_, err := LoadApplication(digestOf(manifest), func(h v1.Hash) ([]byte, error) { return blobs[h], nil })
		require.ErrorIs(t, err, want)
	}
	missing := func(v1.Hash) ([]byte, error) { return nil, os.ErrNotExist }
	_, err := LoadApplication(digestOf(manifest), missing)
	require.ErrorIs(t, err, os.ErrNotExist)
	_, err = LoadApplication(v1.Hash{Algorithm: "sha256", Hex: "../key"}, missing)
	require.ErrorIs(t, err, ErrInvalid)
}

func TestSystemManifests_RejectsAmbiguousEntries(t *testing.T) {
	entry := v1.Descriptor{
		MediaType: types.OCIManifestSchema1, Digest: digestOf(nil), Platform: &v1.Platform{OS: "linux", Architecture: "amd64"},
	}
	second, nested, unlabelled := entry, entry, entry
	second.ArtifactType, nested.MediaType, unlabelled.Platform = ApplicationType, types.OCIImageIndex, nil
	for _, entries := range [][]v1.Descriptor{{entry, entry}, {second}, {nested}, {unlabelled}} {
		_, err := systemManifests(entries)
		require.ErrorIs(t, err, ErrInvalid)
	}
}

func FuzzDecodeApplication(f *testing.F) {
	f.Add(marshal(f, validApplication()))
	f.Fuzz(func(t *testing.T, config []byte) {
		a, err := decodeConfig(t, config)
		if err != nil {
			require.ErrorIs(t, err, ErrInvalid)
			return
		}
		for _, d := range a.Blobs(a.Platforms...) {
			require.NoError(t, validateDigest(d.Digest))
		}
	})
}
