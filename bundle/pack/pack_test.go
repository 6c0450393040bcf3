package pack

import (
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
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/bundle"
	"github.com/muster-edge/muster/bundle/bundletest"
	"github.com/muster-edge/muster/upgrade/image"
)

const amd64, arm64 = "linux/amd64", "linux/arm64"

// fakeHelm renders a chart as the content of its template.
type fakeHelm struct {
	Helm
	repo map[string][]byte // archives by version; "" is the latest
}

var errRender = errors.New("cannot render")

func (h *fakeHelm) Template(_ context.Context, r Release) ([]byte, error) {
	files, err := readArchive(r.Archive)
	if string(files["c/templates/all.yaml"]) == "broken" {
		return nil, errRender
	}
	return files["c/templates/all.yaml"], err
}

func (h *fakeHelm) Pull(_ context.Context, _, _, version string) ([]byte, error) {
	return h.repo[version], nil
}

// chartOf returns the archive of a chart with one template.
func chartOf(t testing.TB, version, template string) string {
	t.Helper()
	archive, err := bundle.ChartArchive(map[string][]byte{
		"c/Chart.yaml": []byte("version: " + version), "c/templates/all.yaml": []byte(template),
	})
	require.NoError(t, err)
	return string(archive)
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

// newPlan returns the plan of dir/bundle.yaml. It adds the plan's warnings, also later ones, to warnings.
func newPlan(t *testing.T, dir string, helm Helm, warnings *[]string) (*Plan, error) {
	t.Helper()
	spec, err := Load(filepath.Join(dir, "bundle.yaml"))
	if err != nil {
		return nil, err
	}
	return NewPlan(t.Context(), spec, Options{
		Helm: helm, KubeVersion: "v1.36.3+k3s1", Warn: func(message string) { *warnings = append(*warnings, message) },
		Images: image.Options{Insecure: true, Progress: func(image.Progress) {}},
	})
}

// packWithWarnings packs dir/bundle.yaml into dir/out and dir/out.tar.
func packWithWarnings(t *testing.T, dir string, helm Helm) (digest v1.Hash, warnings []string, _ error) {
	t.Helper()
	plan, err := newPlan(t, dir, helm, &warnings)
	if err == nil {
		digest, err = plan.Pack(t.Context(), filepath.Join(dir, "out"), filepath.Join(dir, "out.tar"))
	}
	return digest, warnings, err
}

func pack(t *testing.T, dir string, helm Helm) (v1.Hash, error) {
	t.Helper()
	digest, _, err := packWithWarnings(t, dir, helm)
	return digest, err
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
		"web.tgz":  chartOf(t, "1.0.0", pod(r.host+"/web:1@"+pinned.String())+"---\n"+pod("unused:1")),
		"web.yaml": "store: 1", "more.yaml": "\ufeffstore: 2\n",
		"example.yaml": "password: example\n", "yaml/job.yml": pod(r.host + "/job:1"),
		"bundle.yaml": fmt.Sprintf(`
version: v9
rollback: false
system: %s/os:8
platforms: [linux/amd64]
charts:
  - {name: web, namespace: shop, chart: web.tgz, values: [web.yaml, more.yaml], placeholder_values: example.yaml}
  - {name: job, namespace: jobs, manifests: yaml}
images: [{name: toolbox, from: "ocifile:toolbox"}]
skip_images: [unused:1]
`, r.host),
	})
	require.NoError(t, os.CopyFS(dir+"/toolbox", os.DirFS(bundletest.ImageLayout(t, []string{amd64}))))
	digest, err := pack(t, dir, &fakeHelm{})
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
		require.Equal(t, "store: 1\n---\nstore: 2\n", app.Charts[0].Values, "the placeholders are not packed")
		require.False(t, app.Rollback)
		require.Len(t, b.System, 1)
	}

	again, err := pack(t, dir, &fakeHelm{})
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
		"bundle.yaml": "{version: v1, images: [" + web + "]}",
		"broken.tgz":  chartOf(t, "1.0.0", "broken"), "list.yaml": "- 1",
	})
	before, err := pack(t, dir, nil)
	require.NoError(t, err)
	for text, want := range map[string]error{
		"charts: [{name: a, namespace: b, chart: broken.tgz}]":                              errRender,
		"charts: [{name: a, namespace: b, chart: missing.tgz}]":                             ErrSpec,
		"charts: [{name: A, namespace: b, chart: broken.tgz}]":                              bundle.ErrInvalid,
		"charts: [{name: a, namespace: b, chart: broken.tgz, values: list.yaml}]":           ErrSpec,
		"images: [" + r.host + "/missing:1]":                                                image.ErrNotFound,
		"images: [" + web + "]\nplatforms: [linux/riscv64]":                                 image.ErrPlatform,
		"images: [{name: a, from: 'ocifile:missing.tar'}]":                                  ErrSpec,
		"images: [" + web + "]\nskip_images: [typo]":                                        ErrSpec,
		"images: [" + web + "]\nplatforms: [amd64]":                                         bundle.ErrInvalid,
		"images: [" + web + "]\nsystem: dir:/":                                              image.ErrReference,
		"images: [{name: web@sha256:" + strings.Repeat("0", 64) + ", from: '" + web + "'}]": bundle.ErrInvalid,
	} {
		require.NoError(t, os.WriteFile(dir+"/bundle.yaml", []byte("version: v2\n"+text), 0o600))
		_, err := pack(t, dir, &fakeHelm{})
		require.ErrorIs(t, err, want, text)
		require.Equal(t, before, openComplete(t, dir+"/out").Digest)
		require.Equal(t, before, openComplete(t, dir+"/out.tar").Digest)
	}
}

func TestPack_NamesTheLineOfAMistakeAndWritesNothing(t *testing.T) {
	const chart, valid = "charts:\n  - name: a\n    namespace: b\n", "images: [a]\n"
	var many strings.Builder
	for n := range bundle.MaxCharts + 1 {
		fmt.Fprintf(&many, "\n  - {name: a%d, namespace: b, chart: c}", n)
	}
	for _, c := range []struct{ spec, lock, want string }{
		{spec: "", want: "bundle.yaml:1: the file lists neither charts nor images"},
		{spec: "version: v1\nchart: []", want: `bundle.yaml:2: unknown key "chart"`},
		{spec: "images:\n  - {name: a, form: b}", want: `bundle.yaml:2: unknown key "form"`},
		{spec: "images: nginx", want: "bundle.yaml:1: expected a list"},
		{spec: "charts: [till]", want: "bundle.yaml:1: expected a mapping"},
		{spec: valid + valid, want: `bundle.yaml:2: mapping key "images" already defined`},
		{spec: valid + "---\n" + valid, want: "bundle.yaml:2: the file must contain only one"},
		{spec: valid + "system: *os\nversion: v1", want: "bundle.yaml:2: unknown anchor"},
		{spec: valid + "system: \x01\nversion: v1", want: "bundle.yaml:2: control characters"},
		{spec: chart + "    chart: c\n   values: v\n" + valid, want: "bundle.yaml:5: did not find expected"},
		{spec: "images:\n  - a\n  -\n  - b", want: "bundle.yaml:3: the list has an empty item"},
		{spec: "charts:\n- &c {}\n- {<<: *c, *c : 1}", want: "bundle.yaml:3: a key must not be a mapping"},
		{spec: valid + "version: v 1", want: "bundle.yaml:2: invalid bundle: version"},
		{spec: valid + "kube_version: latest", want: `bundle.yaml:2: "latest" is not a Kubernetes version`},
		{spec: valid + "platforms:\n  - linux/amd64\n  - arm64", want: "bundle.yaml:4: invalid bundle: platform"},
		{spec: valid + "system: ./os", want: `bundle.yaml:2: image "./os"`},
		{spec: "images:\n  - a\n  - Nginx", want: "bundle.yaml:3: invalid image name"},
		{spec: "images:\n  - name: a\n    from: a.tar", want: `bundle.yaml:3: image "a.tar"`},
		{spec: "images:\n  - {name: a, from: 'ocifile:a.tar'}", want: "bundle.yaml:2: image docker.io/library/a"},
		{spec: valid + "skip_images: [a]", want: "bundle.yaml:2: docker.io/library/a:latest is also listed on line 1"},
		{spec: valid + "skip_images: [b]", want: "bundle.yaml:2: no chart uses"},
		{spec: "charts:\n  - {name: a, chart: c}", want: "bundle.yaml:2: name and namespace are required"},
		{spec: "charts:\n  - {name: A, namespace: b, chart: c}", want: "bundle.yaml:2: invalid bundle: chart name"},
		{spec: "charts:" + many.String(), want: "bundle.yaml:102: a bundle has at most 100 charts"},
		{spec: chart, want: "bundle.yaml:2: set either chart or manifests"},
		{spec: chart + "    chart: c\n  - {name: a, namespace: c, chart: c}", want: "bundle.yaml:5: two charts"},
		{spec: chart + "    manifests: m\n    values: v", want: "bundle.yaml:2: manifests are not templates"},
		{spec: chart + "    chart: c\n    version: 1", want: "bundle.yaml:2: version applies only"},
		{spec: chart + "    chart: c", want: "bundle.yaml:2: c does not exist"},
		{spec: chart + "    chart: .", want: "bundle.yaml:2: . has no Chart.yaml"},
		{spec: chart + "    chart: good.yaml", want: "bundle.yaml:2: chart a is not a valid archive"},
		{spec: chart + "    manifests: good.yaml", want: "bundle.yaml:2: good.yaml: object 1 has no kind"},
		{spec: chart + "    chart: c\n    values: {a: 1}", want: "bundle.yaml:5: expected the path of a values file"},
		{spec: chart + "    chart: c\n    values:\n    - good.yaml\n    - v", want: "bundle.yaml:7: open v:"},
		{spec: chart + "    chart: c\n    values: [good.yaml, bad.yaml]", want: "bad.yaml:3: expected a mapping"},

		{spec: valid, lock: "images:\n<<<<<<< HEAD\n  a: b\n", want: "bundle.lock:2: could not find"},
		{spec: valid, lock: "\nimage: {}", want: `bundle.lock:2: unknown key "image"`},
		{spec: valid, lock: "images: [a]", want: "bundle.lock:1: expected a mapping"},
		{spec: valid, lock: "images:\n  A: x", want: "bundle.lock:2: invalid image name"},
		{spec: valid, lock: "images:\n  a: x", want: "bundle.lock:2: the image's name must be written in full"},
		{spec: valid, lock: "images:\n  a.example/a:1: sha256:0", want: "bundle.lock:2: expected a digest"},
		{spec: valid, lock: "charts:\n  a:\n    version: ^1", want: "bundle.lock:3: expected a chart's version"},
		{spec: valid, lock: "charts:\n  a:\n    version: 1.0.0", want: "bundle.lock:2: expected a digest"},
	} {
		files := map[string]string{
			"bundle.yaml": c.spec, "bundle.lock": c.lock, "good.yaml": "a: 1", "bad.yaml": "a: 1\n---\nsecret",
		}
		t.Chdir(writeFiles(t, files))
		_, err := pack(t, ".", &fakeHelm{})
		assert.ErrorIs(t, err, ErrSpec, c.want)
		assert.ErrorContains(t, err, c.want)
		entries, err := os.ReadDir(".")
		require.NoError(t, err)
		assert.Len(t, entries, len(files), c.want)
		assert.Equal(t, c.lock, readFile(t, "bundle.lock"))
	}
}

func readFile(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	return string(text)
}

func archiveFiles(t *testing.T, archive []byte) map[string]string {
	t.Helper()
	raw, err := readArchive(archive)
	require.NoError(t, err)
	files := map[string]string{}
	for name, text := range raw {
		files[name] = string(text)
	}
	return files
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
	f.Add([]byte("charts:\n- &c {name: a, namespace: b, chart: c, values: [a, b]}\n- {<<: *c, name: b}"))
	f.Fuzz(func(t *testing.T, text []byte) {
		_, err := parse("file", text)
		requireLocated(t, err)
	})
}

func FuzzValidateValues(f *testing.F) {
	f.Add([]byte("a: &a {b: 1}\n---\nc: [1]"))
	f.Fuzz(func(t *testing.T, text []byte) { requireLocated(t, validateValues("file", text)) })
}

func FuzzReadArchive(f *testing.F) {
	f.Add([]byte(chartOf(f, "1.0.0", pod("a"))))
	f.Fuzz(func(_ *testing.T, archive []byte) { _, _ = readArchive(archive) })
}

// requireLocated requires that an error, if there is one, names a line of "file".
func requireLocated(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		require.ErrorIs(t, err, ErrSpec)
		require.Regexp(t, `^file:[1-9]\d*: \S`, err.Error())
	}
}
