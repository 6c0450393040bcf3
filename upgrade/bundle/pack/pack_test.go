package pack

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/upgrade/bundle"
	"github.com/muster-edge/muster/upgrade/bundle/bundletest"
	"github.com/muster-edge/muster/upgrade/image"
)

const amd64, arm64 = "linux/amd64", "linux/arm64"

// fakeHelm renders a chart as its values followed by the content of its "archive".
type fakeHelm struct{ Helm }

var errRender = errors.New("cannot render")

func (fakeHelm) Template(_ context.Context, _, _ string, archive []byte, values ...[]byte) ([]byte, error) {
	if string(archive) == "broken" {
		return nil, errRender
	}
	return bytes.Join(append(values, archive), []byte("\n---\n")), nil
}

func pod(image string) string {
	return fmt.Sprintf("{apiVersion: v1, kind: Pod, metadata: {name: p}, spec: {containers: [{image: %q}]}}\n", image)
}

func writeFiles(t testing.TB, files map[string]string) string {
	t.Helper()
	dir := t.TempDir()
	for path, text := range files {
		require.NoError(t, os.MkdirAll(filepath.Dir(filepath.Join(dir, path)), 0o755))
		require.NoError(t, os.WriteFile(filepath.Join(dir, path), []byte(text), 0o600))
	}
	return dir
}

// testRegistry counts the bytes of the blobs that it serves.
type testRegistry struct {
	host   string
	served atomic.Int64
}

func startRegistry(t *testing.T) *testRegistry {
	t.Helper()
	r, handler := &testRegistry{}, registry.New(registry.Logger(log.New(io.Discard, "", 0)))
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if req.Method == http.MethodGet && strings.Contains(req.URL.Path, "/blobs/") {
			recorded := httptest.NewRecorder()
			handler.ServeHTTP(recorded, req)
			r.served.Add(int64(recorded.Body.Len()))
		}
		handler.ServeHTTP(w, req)
	}))
	t.Cleanup(server.Close)
	r.host = strings.TrimPrefix(server.URL, "http://")
	return r
}

// push uploads an image for two platforms, and returns the digest of its index.
func (r *testRegistry) push(t *testing.T, tag string, layers ...string) v1.Hash {
	t.Helper()
	entries, err := layout.ImageIndexFromPath(bundletest.ImageLayout(t, []string{amd64, arm64}, layers...))
	require.NoError(t, err)
	listed, err := entries.IndexManifest()
	require.NoError(t, err)
	index, err := entries.ImageIndex(listed.Manifests[0].Digest)
	require.NoError(t, err)
	ref, err := name.NewTag(r.host + "/" + tag)
	require.NoError(t, err)
	require.NoError(t, remote.WriteIndex(ref, index))
	return listed.Manifests[0].Digest
}

// pack packs dir/bundle.yaml into dir/out and dir/out.tar.
func pack(t *testing.T, dir string, helm Helm) (v1.Hash, error) {
	t.Helper()
	spec, err := Load(filepath.Join(dir, "bundle.yaml"))
	if err != nil {
		return v1.Hash{}, err
	}
	return Pack(t.Context(), spec, Options{
		Layout: filepath.Join(dir, "out"), Archive: filepath.Join(dir, "out.tar"), Helm: helm,
		Images: image.Options{Insecure: true, Progress: func(image.Progress) {}},
	})
}

// openComplete opens a bundle and verifies all blobs of its application.
func openComplete(t *testing.T, path string) *bundle.Bundle {
	t.Helper()
	source, err := image.Parse("ocifile:" + path)
	require.NoError(t, err)
	b, err := bundle.Open(t.Context(), source, image.Options{Platform: amd64})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, b.Close()) })
	require.NoError(t, b.Pull(t.Context(), b.Application.Blobs(b.Application.Platforms...)))
	return b
}

func imageNames(a *bundle.Application) (names []string) {
	for _, i := range a.Images {
		names = append(names, i.Name)
	}
	return names
}

func TestPack_FindsAndCopiesImages(t *testing.T) {
	r := startRegistry(t)
	layer := strings.Repeat("x", 100<<10)
	pinned := r.push(t, "web:1", layer)
	r.push(t, "job:1", layer, "job")
	r.push(t, "os:8", "os")
	dir := writeFiles(t, map[string]string{
		"web.tgz": pod(r.host+"/web:1@"+pinned.String()) + "---\n" + pod("unused:1"), "web.yaml": "store: 1\n",
		"example.yaml": "password: example\n", "yaml/job.yml": pod(r.host + "/job:1"),
		"bundle.yaml": fmt.Sprintf(`
version: v9
rollback: false
system: %s/os:8
platforms: [linux/amd64]
charts:
  - {name: web, namespace: shop, chart: web.tgz, values: web.yaml, placeholder_values: example.yaml}
  - {name: job, namespace: shop, manifests: yaml}
images: [{name: toolbox, from: "ocifile:toolbox"}]
skip_images: [unused:1]
`, r.host),
	})
	require.NoError(t, os.CopyFS(dir+"/toolbox", os.DirFS(bundletest.ImageLayout(t, []string{amd64}))))
	digest, err := pack(t, dir, fakeHelm{})
	require.NoError(t, err)
	require.Less(t, r.served.Swap(0), int64(2*len(layer)), "a shared layer is downloaded once")

	for _, path := range []string{dir + "/out", dir + "/out.tar"} {
		b := openComplete(t, path)
		app := b.Application
		require.Equal(t, digest, b.Digest)
		require.Equal(t, []string{
			r.host + "/job:1", r.host + "/web@" + pinned.String(), "docker.io/library/toolbox:latest",
		}, imageNames(app))
		require.Equal(t, pinned, app.Images[1].Manifest.Digest, "the index is kept with only one of its platforms")
		require.Equal(t, "store: 1\n", app.Charts[0].Values, "the placeholders are not packed")
		require.False(t, app.Rollback)
		require.Len(t, b.System, 1)
	}

	again, err := pack(t, dir, fakeHelm{})
	require.NoError(t, err)
	require.Equal(t, digest, again)
	require.Less(t, r.served.Load(), int64(len(layer)), "the layout's layers are reused")
}

func TestPack_TakesPlatformsFromSystem(t *testing.T) {
	r := startRegistry(t)
	r.push(t, "os:8", "os")
	dir := writeFiles(t, map[string]string{
		"bundle.yaml": fmt.Sprintf("{version: v1, system: %[1]s/os:8, images: [%[1]s/os:8]}", r.host),
	})
	_, err := pack(t, dir, nil)
	require.NoError(t, err)
	app := openComplete(t, dir+"/out").Application
	require.Equal(t, []string{amd64, arm64}, app.Platforms)
	require.True(t, app.Rollback)
}

func TestPack_FailureLeavesPreviousBundle(t *testing.T) {
	r := startRegistry(t)
	r.push(t, "web:1", "web")
	web := r.host + "/web:1"
	dir := writeFiles(t, map[string]string{
		"bundle.yaml": "{version: v1, images: [" + web + "]}", "broken.tgz": "broken", "list.yaml": "- 1",
	})
	before, err := pack(t, dir, nil)
	require.NoError(t, err)
	for text, want := range map[string]error{
		"charts: [{name: a, namespace: b, chart: broken.tgz}]":                              errRender,
		"charts: [{name: a, namespace: b, chart: missing.tgz}]":                             ErrSpec,
		"charts: [{name: A, namespace: b, chart: broken.tgz}]":                              bundle.ErrInvalid,
		"charts: [{name: a, namespace: b, chart: broken.tgz, values: list.yaml}]":           bundle.ErrInvalid,
		"images: [" + r.host + "/missing:1]":                                                image.ErrNotFound,
		"images: [" + web + "]\nplatforms: [linux/riscv64]":                                 image.ErrPlatform,
		"images: [{name: a, from: 'ocifile:missing.tar'}]":                                  ErrSpec,
		"images: [" + web + "]\nskip_images: [typo]":                                        ErrSpec,
		"images: [" + web + "]\nplatforms: [amd64]":                                         bundle.ErrInvalid,
		"images: [" + web + "]\nsystem: dir:/":                                              image.ErrReference,
		"images: [{name: web@sha256:" + strings.Repeat("0", 64) + ", from: '" + web + "'}]": bundle.ErrInvalid,
	} {
		require.NoError(t, os.WriteFile(dir+"/bundle.yaml", []byte("version: v2\n"+text), 0o600))
		_, err := pack(t, dir, fakeHelm{})
		require.ErrorIs(t, err, want, text)
		require.Equal(t, before, openComplete(t, dir+"/out").Digest)
		require.Equal(t, before, openComplete(t, dir+"/out.tar").Digest)
	}
}

func TestParse_NamesTheMistake(t *testing.T) {
	for text, want := range map[string]string{
		"":                                     "neither charts nor images",
		"version: v1\nchart: []":               `line 2: unknown key "chart"`,
		"images: [{name: a, form: b}]":         `line 1: unknown key "form"`,
		"images: nginx":                        "line 1: expected a list",
		"charts: [till]":                       "line 1: expected a mapping",
		"charts: [{values: {a: 1}}]":           "line 1: expected a string",
		"images: [a]\n---\nimages: [b]":        "only one YAML document",
		"images: [Nginx]":                      "images[0]: invalid image name",
		"images: [a]\nskip_images: [a:latest]": "listed twice",
		"charts: [{name: a, chart: c}]":        "charts[0]: name and namespace are required",
		"charts: [{name: a, namespace: b}]":    "either chart or manifests",
		"charts: [{name: a, namespace: b, manifests: m, values: v}]": "take no values",
		"charts: [{name: a, namespace: b, chart: c, version: 1}]":    "version applies only",
	} {
		_, err := parse([]byte(text))
		require.ErrorContains(t, err, want, text)
	}
}

func TestFindImages_CoversPodsAtAnyDepthAndOperands(t *testing.T) {
	names, err := findImages([]byte(`
# Source: empty.yaml
---
kind: CronJob
spec:
  jobTemplate: {spec: {template: {spec: {
    initContainers: [{image: init}], containers: [{image: "a.example/main:1"}, {name: patched}],
    volumes: [{image: {reference: "a.example/model:1"}}, {emptyDir: {}}]}}}}
---
kind: List
items: [{kind: Pod, spec: {containers: [{image: "docker.io/library/init:latest"}]}}]
---
{kind: Prometheus, spec: {image: "a.example/prometheus:3"}}
---
{kind: Cluster, spec: {imageName: "a.example/postgres:18"}}
---
{kind: VirtualMachine, spec: {image: "a.example:5000/debian", containers: 3}}
---
{apiVersion: kyverno.io/v1, kind: ClusterPolicy, spec: {pattern: {containers: [{image: "!*:latest"}]}}}
---
{kind: ConfigMap, data: {image: "logo.png", pod: "containers: [{image: text}]"}}
---
{kind: CustomResourceDefinition, spec: {default: {containers: [{image: example}]}}}
`))
	require.NoError(t, err)
	require.Equal(t, []string{
		"a.example/main:1", "a.example/model:1", "a.example/postgres:18", "a.example/prometheus:3",
		"docker.io/library/init:latest",
	}, names)

	_, err = findImages([]byte(pod("nginx:")))
	require.ErrorContains(t, err, `Pod "p": invalid image name`)
}

func archiveFiles(t *testing.T, archive []byte) map[string]string {
	t.Helper()
	plain, err := gzip.NewReader(bytes.NewReader(archive))
	require.NoError(t, err)
	files := map[string]string{}
	for r := tar.NewReader(plain); ; {
		header, err := r.Next()
		if errors.Is(err, io.EOF) {
			return files
		}
		require.NoError(t, err)
		text, err := io.ReadAll(r)
		require.NoError(t, err)
		files[header.Name] = string(text)
	}
}

func TestWrapManifests_SeparatesCRDsAndKeepsText(t *testing.T) {
	const crd = "apiVersion: apiextensions.k8s.io/v1\nkind: CustomResourceDefinition\n"
	const rule = "apiVersion: v1\nkind: ConfigMap\ndata: {rule: '{{ $labels.node }}'}\n"
	archive, _, err := wrapManifests("extra", writeFiles(t, map[string]string{
		"a.yaml": crd + "---\n" + rule, "README.md": "# Notes", ".git/config.yaml": "a: 1",
	}))
	require.NoError(t, err)
	files := archiveFiles(t, archive)
	require.Len(t, files, 4)
	require.Equal(t, crd, files["extra/crds/00000.yaml"])
	require.Equal(t, rule, files["extra/manifests/00001.yaml"])

	for file, want := range map[string]string{
		"values.yaml": "no kind", "kustomization.yaml": "kubectl kustomize", "notes.txt": "no Kubernetes objects",
	} {
		_, _, err := wrapManifests("extra", writeFiles(t, map[string]string{file: "a: 1"}))
		require.ErrorContains(t, err, want)
	}
}

func TestWrapManifests_SeparatesCRDsInList(t *testing.T) {
	archive, _, err := wrapManifests("extra", writeFiles(t, map[string]string{"a.yaml": `
apiVersion: v1
kind: List
items:
  - {apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition}
  - {apiVersion: a.example/v1, kind: Till, spec: {limit: 9007199254740993}}`}))
	require.NoError(t, err)
	files := archiveFiles(t, archive)
	require.Contains(t, files, "extra/crds/00000.yaml")
	require.Contains(t, files["extra/manifests/00001.yaml"], "9007199254740993")
}

func FuzzParseSpec(f *testing.F) {
	f.Add([]byte("version: v1\ncharts: [{name: a, namespace: b, chart: c}]\nimages: [a, {name: b, from: c}]"))
	f.Fuzz(func(_ *testing.T, text []byte) { _, _ = parse(text) })
}

func FuzzFindImages(f *testing.F) {
	f.Add([]byte(pod("nginx")))
	f.Fuzz(func(t *testing.T, text []byte) {
		names, _ := findImages(text)
		for _, name := range names {
			normal, err := bundle.NormalizeName(name)
			require.NoError(t, err)
			require.Equal(t, name, normal)
		}
	})
}
