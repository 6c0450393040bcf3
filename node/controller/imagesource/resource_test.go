package imagesource

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/kubeapi/kubeapitest"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/facts"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
	"github.com/muster-edge/muster/upgrade/image"
)

// fixture is a site of one master.
type fixture struct {
	t      *testing.T
	ledger *sitetest.Ledger
	watch  *site.Watcher
}

func newFixture(t *testing.T) *fixture {
	own, _, err := identity.Open(t.TempDir(), identity.Hardware{ID: "env:box"})
	require.NoError(t, err)
	store, err := facts.Open(t.TempDir(), own)
	require.NoError(t, err)
	self, policy := own.ID(), roles.DefaultPolicy()
	policy.Kubernetes = true
	text, err := policy.MarshalJSON()
	require.NoError(t, err)
	b := &fixture{t: t, ledger: sitetest.NewLedger(self, decisions.NewView(3,
		sitetest.Record(t, roles.KeyGenesis, 1, roles.Genesis{
			Version: 1, Site: "5a17e", Founders: []string{self.String()}, Masters: []string{self.String()},
			Policy: text, Range: "10.1.0.0/16", Proposer: self.String(),
		}),
		sitetest.Record(t, roles.MemberKey(site.NodeID(self)), 2,
			roles.MemberRecord{Member: roles.Member{ID: site.NodeID(self), Hostname: "box"}}),
		sitetest.Record(t, roles.RoleKey(site.NodeID(self)), 3, roles.RoleRecord{Role: roles.Master}),
	))}
	factCache := site.NewFactCache(self, store, slog.New(slog.DiscardHandler))
	require.NoError(t, factCache.Publish(site.Facts{Hostname: "box", Ready: true}))
	b.watch = site.NewWatcher(self, b.ledger, factCache, nil, true)
	return b
}

func (b *fixture) snapshot() *site.Snapshot {
	b.t.Helper()
	s, err := b.watch.Snapshot()
	require.NoError(b.t, err)
	return s
}

// fakeAPIServer is an API server that stores one Site, with the controller that follows it.
type fakeAPIServer struct {
	*fixture
	*SiteResource

	defined []string // the HTTP methods that wrote the CRD
	site    *siteObject
	writes  int // status writes

	started     []string // images
	unreachable error    // makes every fetch fail
}

func newFakeAPIServer(t *testing.T) *fakeAPIServer {
	b := &fakeAPIServer{fixture: newFixture(t)}
	b.follow(config.FollowSiteResource)
	server := httptest.NewTLSServer(b)
	t.Cleanup(server.Close)
	kubeconfig := filepath.Join(t.TempDir(), "kubeconfig")
	require.NoError(t, os.WriteFile(kubeconfig, kubeapitest.Kubeconfig(t, server, "secret"), 0o600))
	b.SiteResource = &SiteResource{
		Env: controllertest.Env(b.ledger), Kubeconfig: kubeconfig, K3s: b, Rollouts: b,
	}
	t.Cleanup(func() { b.client.close() })
	return b
}

// ServeHTTP implements the part of the API server that the controller uses.
func (b *fakeAPIServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch at := r.Method + " " + r.URL.Path; {
	case strings.Contains(at, crdPath):
		b.defined = append(b.defined, r.Method)
		if r.Method == http.MethodPost && len(b.defined) > 1 {
			http.Error(w, "there is one", http.StatusConflict)
		}
	case b.site == nil:
		http.NotFound(w, r)
	case at == "PATCH "+sitePath+"/status":
		body, err := io.ReadAll(r.Body)
		if err == nil {
			err = json.Unmarshal(body, b.site)
		}
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
		}
		b.writes++
	case at == "GET "+sitePath:
		_ = json.NewEncoder(w).Encode(b.site)
	default:
		http.Error(w, at, http.StatusTeapot)
	}
}

func (b *fakeAPIServer) State() k3s.State { return k3s.State{Serving: true} }

func (b *fakeAPIServer) ChangeRollout(ctx context.Context, req api.RolloutRequest) (api.Rollout, error) {
	return api.Rollout{}, b.start(ctx, req)
}

// start simulates `muster rollout start`.
func (b *fakeAPIServer) start(ctx context.Context, req api.RolloutRequest) error {
	if b.unreachable != nil {
		return b.unreachable
	}
	s := b.snapshot()
	image := strings.TrimPrefix(req.Target.Source, "oci:")
	b.started = append(b.started, image)
	start := s.Rollout(time.Now()).StartFollowed(rollout.OriginSiteResource, req.Resource, rollout.Image{Digest: image, Version: image})
	_, err := s.CommitRollout(ctx, b.ledger, start...)
	return err
}

// apply changes the spec as kubectl does.
func (b *fakeAPIServer) apply(change func(*siteSpec)) {
	if b.site == nil {
		b.site = &siteObject{}
		b.site.Metadata.UID = "u1"
	}
	change(&b.site.Spec)
	b.site.Metadata.Generation++
}

// settle runs the controller until it is idle, and returns the status and reason of the Ready condition.
func (b *fakeAPIServer) settle() string {
	b.t.Helper()
	for range 5 {
		b.nextPoll = time.Time{}
		_, err := b.Reconcile(b.t.Context(), b.snapshot())
		require.NoError(b.t, err)
	}
	if b.site == nil || len(b.site.Status.Conditions) == 0 {
		return ""
	}
	ready := b.site.Status.Conditions[0]
	require.Equal(b.t, "Ready", ready.Type)
	require.Equal(b.t, b.site.Metadata.Generation, ready.ObservedGeneration)
	return ready.Status + " " + ready.Reason
}

func TestSiteResource_AppliesSpec(t *testing.T) {
	b := newFakeAPIServer(t)
	require.Empty(t, b.settle(), "nobody has made one")
	require.Equal(t, []string{"POST"}, b.defined)

	b.apply(func(s *siteSpec) { s.Image = "v8" })
	require.NotEmpty(t, b.settle())
	require.Equal(t, []string{"v8"}, b.started)
	require.Equal(t, "v8", b.site.Status.Version)
	require.Len(t, b.site.Status.Nodes, 1)
	writes := b.writes
	b.settle()
	require.Equal(t, writes, b.writes, "nothing changed")

	b.apply(func(s *siteSpec) { s.Paused = true })
	require.Equal(t, "False Paused", b.settle())
	require.Equal(t, []string{"v8"}, b.started, "the image is the same")
	b.apply(func(s *siteSpec) { s.Paused = false })
	require.NotEqual(t, "False Paused", b.settle())
	require.Empty(t, b.snapshot().RolloutState.Holds)
}

func TestSiteResource_IgnoresRestoredObjectUntilConfirmed(t *testing.T) {
	for name, restored := range map[string]func(*siteObject){
		"yesterday's":    func(o *siteObject) { o.Metadata.Generation = 1 },
		"another object": func(o *siteObject) { o.Metadata.UID, o.Metadata.Generation = "u2", 9 },
	} {
		t.Run(name, func(t *testing.T) {
			b := newFakeAPIServer(t)
			b.apply(func(s *siteSpec) { s.Image = "v7" })
			b.settle()
			b.apply(func(s *siteSpec) { s.Image = "v8" })
			b.settle()
			b.site.Spec.Image = "v7"
			restored(b.site)
			require.Equal(t, "False Unconfirmed", b.settle())
			require.Equal(t, "v8", b.snapshot().RolloutState.Target.Version)

			_, command, _ := strings.Cut(b.site.Status.Conditions[0].Message, insteadOfAnnotation+"=")
			value, _, _ := strings.Cut(command, "`")
			b.site.Metadata.Annotations = map[string]string{insteadOfAnnotation: value}
			b.settle()
			require.Equal(t, "v7", b.snapshot().RolloutState.Target.Version)
		})
	}
	b := newFakeAPIServer(t)
	b.apply(func(s *siteSpec) { s.Image = "v7" })
	b.settle()
	b.site = nil
	b.settle()
	require.Equal(t, "v7", b.snapshot().RolloutState.Target.Version, "to delete it changes nothing")
}

func TestSiteResource_RetriesUnavailableImage(t *testing.T) {
	b := newFakeAPIServer(t)
	b.unreachable = errors.New("the registry does not answer")
	b.apply(func(s *siteSpec) { s.Image = "v8" })
	require.Equal(t, "False ImageUnavailable", b.settle())
	require.Contains(t, b.site.Status.Conditions[0].Message, "the registry does not answer")
	b.unreachable = nil
	b.settle()
	require.Empty(t, b.started, "not at once")
	b.starter.attempts.RetryAt = time.Time{}
	b.settle()
	require.Equal(t, []string{"v8"}, b.started)
}

func TestSiteResource_StallsOnCorruptImage(t *testing.T) {
	b := newFakeAPIServer(t)
	b.unreachable = image.ErrDigest
	b.apply(func(s *siteSpec) { s.Image = "v8" })
	for range 3 {
		b.starter.attempts.RetryAt = time.Time{}
		require.Equal(t, "False ImageUnavailable", b.settle())
	}
	require.Equal(t, 2, b.starter.attempts.Count)
	stalled := b.site.Status.Conditions[2]
	require.Equal(t, "Stalled True", stalled.Type+" "+stalled.Status)

	b.unreachable = nil
	b.apply(func(s *siteSpec) { s.Image = "v9" })
	b.settle()
	require.Equal(t, []string{"v9"}, b.started)
}

func TestSiteResource_UpdatesExistingCRD(t *testing.T) {
	b := newFakeAPIServer(t)
	b.defined = []string{"POST"} // by the previous coordinator
	b.settle()
	require.Equal(t, []string{"POST", "POST", "PATCH"}, b.defined)
	require.True(t, json.Valid(siteCRD))
}
