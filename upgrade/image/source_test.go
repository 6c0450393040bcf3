package image

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestImageReference_ParsesValidAndRejectsInvalid(t *testing.T) {
	for _, good := range []string{
		"oci:registry.example/box:v7", "oci:registry.example:5000/a/b@sha256:" + strings.Repeat("a", 64),
		"ocifile:/x.tar", "dir:/", "file:x y.tar",
	} {
		s, err := Parse(good)
		require.NoError(t, err, good)
		require.Equal(t, good, s.String())
	}
	for _, bad := range []string{
		"", "oci", "oci:", "http://registry.example/x", "/nowhere", "no.tar", "dir:", "file:a\x00b", "docker://x", "OCI:x",
	} {
		_, err := Parse(bad)
		require.ErrorIs(t, err, ErrReference, bad)
		require.ErrorContains(t, err, referenceUsage, bad)
	}
	for _, bad := range []string{
		"oci:Registry.example/BOX", "oci:a/b:c:d", "oci:x@sha256:12", "oci:" + strings.Repeat("x", 5000),
	} {
		_, err := Parse(bad)
		require.ErrorIs(t, err, ErrReference, bad)
	}
}

func TestImageReference_DefaultsToRegistryButRejectsLocalPath(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, ref := range []string{"os", "os:v8", "registry.example:5000/os:v8"} {
		s, err := Parse(ref)
		require.NoError(t, err)
		require.Equal(t, "oci:"+ref, s.String())
	}
	require.NoError(t, os.MkdirAll("build/layout", 0o700))
	require.NoError(t, os.WriteFile("build/layout/oci-layout", nil, 0o600))
	require.NoError(t, os.WriteFile("os", nil, 0o600))
	for path, hint := range map[string]string{
		"build": "use dir:build", "build/layout": "use ocifile:build/layout", "os": "use ocifile:os",
	} {
		_, err := Parse(path)
		require.ErrorIs(t, err, ErrReference)
		require.ErrorContains(t, err, hint)
		_, err = Parse("oci:" + path)
		require.NoError(t, err)
	}
}

func TestWrapNotPushed_DetectsLocalBuildNames(t *testing.T) {
	refused := fmt.Errorf("registry.example: %w", ErrDenied)
	for ref, built := range map[string]bool{
		"oci:localhost/box:dev": true, "oci:box": true, "oci:me/box:dev": true,
		"oci:localhost:5000/box": false, "oci:docker.io/me/box": false, "oci:registry.example/box:v7": false,
	} {
		s, err := Parse(ref)
		require.NoError(t, err)
		require.Equal(t, built, errors.Is(s.wrapNotPushed(refused), ErrNotPushed), ref)
		require.NoError(t, s.wrapNotPushed(nil))
	}
}

// FuzzLayout fuzzes an image's metadata: index, manifest and configuration, or Docker's manifest.json. It substitutes
// the correct digests, or no mutation would pass the first check.
func FuzzLayout(f *testing.F) {
	const (
		config   = `{"architecture":"amd64","os":"linux","rootfs":{"type":"layers","diff_ids":["sha256:0000000000000000000000000000000000000000000000000000000000000000"]}}`
		layers   = `"layers":[{"mediaType":"application/vnd.oci.image.layer.v1.tar","size":1,"digest":"sha256:0000000000000000000000000000000000000000000000000000000000000000"}]`
		manifest = `{"schemaVersion":2,"config":{"size":CONFIG_SIZE,"digest":"sha256:CONFIG"},` + layers + `}`
		index    = `{"schemaVersion":2,"manifests":[{"size":MANIFEST_SIZE,"digest":"sha256:MANIFEST","platform":{"architecture":"amd64","os":"linux"}}]}`
	)
	f.Add(index, manifest, config)
	f.Add("", `[{"Config":"blobs/sha256/CONFIG","Layers":["x"]}]`, config)
	f.Fuzz(func(t *testing.T, index, manifest, config string) {
		dir := t.TempDir()
		require.NoError(t, os.MkdirAll(filepath.Join(dir, "blobs/sha256"), 0o755))
		put := func(name, text, into string) string {
			hex := hashBytes([]byte(text)).Hex
			require.NoError(t, os.WriteFile(filepath.Join(dir, "blobs/sha256", hex), []byte(text), 0o600))
			return strings.NewReplacer(name+"_SIZE", strconv.Itoa(len(text)), name, hex).Replace(into)
		}
		manifest = put("CONFIG", config, manifest)
		index = put("MANIFEST", manifest, index)
		name, first := "index.json", index
		if index == "" {
			name, first = "manifest.json", manifest
		}
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(first), 0o600))
		source, err := Parse("ocifile:" + dir)
		require.NoError(t, err)
		image, err := source.Open(t.Context(), Options{Platform: "linux/amd64"})
		if err == nil {
			require.Len(t, image.Identity().ID, 64)
			require.NoError(t, image.Close())
		}
	})
}

func FuzzParse(f *testing.F) {
	for _, s := range []string{"oci:a/b:c@sha256:0", "dir:/x", "file:", "ocifile:\x00", ":", "0"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, text string) {
		s, err := Parse(text)
		if err != nil {
			require.ErrorIs(t, err, ErrReference)
			require.Less(t, len(err.Error()), 4096+len(text))
			return
		}
		require.Contains(t, []string{text, "oci:" + text}, s.String())
		again, err := Parse(s.String())
		require.NoError(t, err)
		require.Equal(t, s, again)
	})
}
