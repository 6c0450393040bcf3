package bundles

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/bundle"
	"github.com/muster-edge/muster/bundle/bundletest"
	"github.com/muster-edge/muster/bundle/store"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/controller/fetcher"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
	"github.com/muster-edge/muster/upgrade/image"
	"github.com/muster-edge/muster/upgrade/image/imagetest"
)

// node is the controllers of one node, with a stager that reads layouts.
type node struct {
	*Mirror
	fetcher.Stager
	fetch *fetcher.Fetcher
	// broken makes every attempt fail.
	broken   error
	t        *testing.T
	site     *controllertest.SingleNodeSite
	k3s      controllertest.K3s
	state    rollout.State
	attempts int
}

func newNode(t *testing.T) *node {
	env, stored := controllertest.Env(nil), store.Store{Dir: filepath.Join(t.TempDir(), store.DirName)}
	n := &node{t: t, site: controllertest.NewSingleNodeSite(t)}
	n.fetch = &fetcher.Fetcher{Env: env, Site: n, Store: stored, Stager: n}
	n.Mirror = &Mirror{
		Env: env, Store: stored, K3s: &n.k3s, Address: "127.0.0.1:0",
		Fetcher:  n.fetch,
		Registry: &Registry{Store: stored, RunDir: t.TempDir(), Log: env.Log},
	}
	t.Cleanup(n.Close)
	return n
}

func (n *node) Snapshot() (*site.Snapshot, error) {
	s := *n.site.Snapshot()
	s.RolloutState, s.State.Policy.Kubernetes = n.state, true
	return &s, nil
}

func (n *node) StageApplication(ctx context.Context, a rollout.Application, _ bool, _ int64, _ func(image.Progress)) error {
	n.attempts++
	if n.broken != nil {
		return n.broken
	}
	source, err := image.Parse(a.Source)
	if err != nil {
		return err
	}
	digest, err := v1.NewHash(a.Bundle)
	require.NoError(n.t, err)
	staging, err := n.Store.Stage(ctx, source, digest, image.Options{})
	require.NoError(n.t, err)
	return errors.Join(staging.Pull(ctx, image.DefaultPlatform()), staging.Commit(), staging.Close())
}

// run runs both controllers once.
func (n *node) run() (condition.List, site.ApplicationFacts) {
	s, _ := n.Snapshot()
	_, err := n.fetch.Reconcile(n.t.Context(), s)
	require.NoError(n.t, err)
	result, err := n.Reconcile(n.t.Context(), s)
	require.NoError(n.t, err)
	return result.Conditions, result.ReportedFacts().Application
}

func (n *node) request(method, path string, header ...string) *httptest.ResponseRecorder {
	w, req := httptest.NewRecorder(), httptest.NewRequestWithContext(n.t.Context(), method, path, nil)
	if len(header) > 0 {
		req.Header.Set(header[0], header[1])
	}
	n.Registry.ServeHTTP(w, req)
	return w
}

func build(t *testing.T, version string) (bundletest.Bundle, rollout.Application) {
	b := bundletest.Build(t, bundletest.Spec{
		Version: version, Platforms: []string{image.DefaultPlatform(), imagetest.OtherPlatform()},
		Charts: []bundletest.Chart{{Name: "till"}}, Images: []bundletest.Image{{Name: "web:" + version, Layers: []string{version}}},
	})
	return b, rollout.Application{Digest: b.Application.Digest.String(), Version: version, Bundle: b.Digest.String(), Source: b.Ref()}
}

func TestMirror_DoesNothingWithoutApplication(t *testing.T) {
	n := newNode(t)
	conditions, facts := n.run()
	require.Empty(t, conditions)
	require.Zero(t, facts)
	require.Nil(t, n.server)
	require.NoDirExists(t, n.Store.Dir)
	require.Empty(t, MirrorURL(n.state))
}

func TestMirror_ReportsStagedOnlyOnceContainerdCanPull(t *testing.T) {
	n := newNode(t)
	_, n.state.Target.Application = build(t, "v1")
	taken, err := net.Listen("tcp", n.Address)
	require.NoError(t, err)
	n.Address, n.k3s.Running, n.k3s.UsesMirror = taken.Addr().String(), true, true
	conditions, facts := n.run()
	require.True(t, conditions.Has(condition.BundleMirrorFailed))
	require.Empty(t, facts.Staged())

	require.NoError(t, taken.Close())
	n.Address, n.k3s.UsesMirror = "127.0.0.1:0", false
	_, facts = n.run()
	require.Len(t, facts.Stored, 1)
	require.Empty(t, facts.Staged())
	n.k3s.UsesMirror = true
	_, facts = n.run()
	require.Equal(t, []string{n.state.Target.Application.Digest}, facts.Staged())
}

func TestFetcher_FailingBundleDoesNotBlockOthers(t *testing.T) {
	n := newNode(t)
	_, n.state.Application.Good = build(t, "v1")
	_, n.state.Target.Application = build(t, "v2")
	n.state.Application.Good.Source = ""
	n.run()
	conditions, facts := n.run()
	require.Equal(t, []string{n.state.Target.Application.Digest}, facts.Stored)
	require.Equal(t, condition.ApplicationStagingFailed, facts.Problem.Code)
	require.True(t, conditions.Has(condition.ApplicationStagingFailed))
	n.run()
	require.Equal(t, 2, n.attempts, "it backs off")

	n.state.Application.Good = rollout.Application{}
	_, facts = n.run()
	require.Zero(t, facts.Problem)
}

func TestFetcher_DoesNotDownloadCorruptBundleAgainUnasked(t *testing.T) {
	n := newNode(t)
	_, a := build(t, "v1")
	n.state = rollout.Apply(n.state, rollout.Start{Target: rollout.Image{Digest: a.Bundle, Application: a}})
	n.broken, n.Address = image.ErrDigest, "no listener in virtual time"
	synctest.Test(t, func(t *testing.T) {
		n.t = t
		for range 60 {
			n.run()
			time.Sleep(time.Minute)
		}
		conditions, _ := n.run()
		require.True(t, conditions.Has(condition.ReleaseCorrupt))
		require.Equal(t, 2, n.attempts)
		var f site.Facts
		n.fetch.ReportFacts(&f)
		require.Equal(t, n.state.Attempt, f.Rollout.FailedAttempt)

		n.state, n.broken = rollout.Apply(n.state, rollout.Resume{}), nil
		_, facts := n.run()
		require.Equal(t, []string{a.Digest}, facts.Stored)
	})
}

func TestRegistry_ServesOnlyImagesOfKeptApplications(t *testing.T) {
	n := newNode(t)
	_, n.state.Target.Application = build(t, "v0")
	n.run()
	b, a := build(t, "v1")
	n.state.Target.Application = a
	n.run()
	rewrite := `mirrors: {"*": {rewrite: {"^library/(.*)": "cache/$1"}}}`
	require.NoError(t, os.WriteFile(filepath.Join(n.Registry.RunDir, "k3s-registries.yaml"), []byte(rewrite), 0o600))
	web := b.Application.Images[0]
	layer, foreign := web.Blobs[image.DefaultPlatform()][2], web.Blobs[imagetest.OtherPlatform()][0]
	for path, want := range map[string]bundle.Blob{
		"library/web/manifests/v1?ns=docker.io":                                   web.Manifest,
		"cache/web/manifests/v1?ns=docker.io":                                     web.Manifest,
		"library/web/manifests/" + web.Manifest.Digest.String() + "?ns=docker.io": web.Manifest,
		"cache/web/blobs/" + layer.Digest.String() + "?ns=docker.io":              layer,

		"library/web/manifests/v0?ns=docker.io":                                        {},
		"library/web/manifests/v1?ns=quay.io":                                          {},
		"other/web/manifests/v1?ns=docker.io":                                          {},
		"library/web/manifests/" + foreign.Digest.String() + "?ns=docker.io":           {},
		"a/blobs/" + b.Application.Charts[0].Archive.Digest.String() + "?ns=docker.io": {},
		"a/blobs/" + a.Digest + "?ns=docker.io":                                        {},
	} {
		got := n.request(http.MethodGet, "/v2/"+path)
		if want.Size == 0 {
			require.Equal(t, http.StatusNotFound, got.Code, path)
			continue
		}
		require.Equal(t, want.Digest.String(), got.Header().Get("Docker-Content-Digest"), path)
		require.EqualValues(t, want.MediaType, got.Header().Get("Content-Type"), path)
		require.EqualValues(t, want.Size, got.Body.Len(), path)
	}
	blobPath := "/v2/web/blobs/" + layer.Digest.String() + "?ns=docker.io"
	require.EqualValues(t, layer.Size-5, n.request(http.MethodGet, blobPath, "Range", "bytes=5-").Body.Len())
	require.Equal(t, http.StatusMethodNotAllowed, n.request(http.MethodPut, blobPath).Code)
	require.True(t, n.Store.Has(a.Digest))

	t.Log("a layer that decays on disk is replaced")
	f, err := n.Store.Open(a.Digest, layer.Digest)
	require.NoError(t, err)
	require.NoError(t, errors.Join(f.Close(), os.WriteFile(f.Name(), make([]byte, layer.Size), 0o600)))
	bad := n.request(http.MethodGet, blobPath).Body.Bytes()
	require.False(t, n.Store.Has(a.Digest))
	n.run()
	require.NotEqual(t, bad, n.request(http.MethodGet, blobPath).Body.Bytes())
	require.True(t, n.Store.Has(a.Digest))
}

func FuzzParsePull(f *testing.F) {
	f.Add("/v2/library/web/manifests/v1", "ns=docker.io")
	f.Add("/v2/a/blobs/../../x", "ns=%1b[2J")
	f.Fuzz(func(t *testing.T, path, query string) {
		if p, valid := parsePull(&http.Request{URL: &url.URL{Path: path, RawQuery: query}}); valid {
			require.Regexp(t, `^[!-~]{1,700}$`, p.name(), "it is logged")
		}
	})
}
