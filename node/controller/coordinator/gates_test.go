package coordinator

import (
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/kubeapi/kubeapitest"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/roles/rollout"
)

var volumeGate = rollout.Gate{
	APIVersion: "longhorn.io/v1beta2", Kind: "Volume", For: "jsonpath={.status.robustness}=healthy|unknown",
}

// volumeAPI is an API server that serves Longhorn's volumes.
type volumeAPI struct {
	kubeapitest.Server

	kubeconfig string
	requests   atomic.Int32
	lastURI    atomic.Value
	isDown     atomic.Bool
}

func newVolumeAPI(t *testing.T) *volumeAPI {
	a := &volumeAPI{kubeconfig: filepath.Join(t.TempDir(), "kubeconfig")}
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		a.requests.Add(1)
		a.lastURI.Store(r.URL.RequestURI())
		switch {
		case a.isDown.Load():
			http.Error(w, "starting", http.StatusServiceUnavailable)
		case r.URL.Path == "/apis/longhorn.io/v1beta2":
			_, _ = io.WriteString(w, `{"resources": [{"name": "volumes", "kind": "Volume", "namespaced": true}]}`)
		default:
			a.ServeHTTP(w, r)
		}
	}))
	t.Cleanup(server.Close)
	require.NoError(t, os.WriteFile(a.kubeconfig, kubeapitest.Kubeconfig(t, server, "secret"), 0o600))
	return a
}

func (a *volumeAPI) set(t *testing.T, name, robustness string) {
	a.Put(t, "volumes/storage/"+name, `{"status": {"robustness": "`+robustness+`"}}`)
}

func TestCheckGates_NamesWhatFails(t *testing.T) {
	a := newVolumeAPI(t)
	failing := func(change func(*rollout.Gate)) string {
		g := volumeGate
		change(&g)
		failure := checkGates(t.Context(), a.kubeconfig, rollout.Gates{g})
		require.Equal(t, failure.IsZero(), failure.Code != condition.WaitingForGate)
		return failure.Args["object"]
	}
	all := func(*rollout.Gate) {}
	named := func(name string) func(*rollout.Gate) {
		return func(g *rollout.Gate) { g.Namespace, g.Name = "storage", name }
	}
	require.Equal(t, "Volume *", failing(all), "it matches nothing")

	a.set(t, "attached", "healthy")
	a.set(t, "detached", "unknown")
	require.Empty(t, failing(all))
	require.Equal(t, "Engine *", failing(func(g *rollout.Gate) { g.Kind = "Engine" }))

	a.set(t, "rebuilding", "degraded")
	require.Equal(t, "Volume storage/rebuilding", failing(all))
	require.Equal(t, "Volume storage/rebuilding", failing(named("rebuilding")))
	require.Equal(t, "Volume storage/missing", failing(named("missing")))
	require.Empty(t, failing(named("attached")))

	failing(func(g *rollout.Gate) { g.Namespace, g.Selector = "storage", "app=db" })
	require.Contains(t, a.lastURI.Load(), "/namespaces/storage/volumes?labelSelector=app%3Ddb")

	a.Put(t, "volumes/storage/large", `{"a": "`+strings.Repeat("<", 750_000)+`", "status": {"robustness": "healthy"}}`)
	require.Equal(t, "Volume storage/rebuilding", failing(all), "it follows an object of 4.5 MB")

	a.isDown.Store(true)
	require.Equal(t, "Volume storage/attached", failing(named("attached")), "it cannot be read")
}

// gatedSite has a master and two workers, and one gate.
type gatedSite struct {
	*LeaseScheduler

	t    *testing.T
	api  *volumeAPI
	view rollout.Input
}

func newGatedSite(t *testing.T) *gatedSite {
	s := &gatedSite{t: t, api: newVolumeAPI(t)}
	s.LeaseScheduler = &LeaseScheduler{Env: controllertest.Env(nil), Kubeconfig: s.api.kubeconfig}
	s.view = rollout.Input{Coordinator: "m", Timers: rollout.StepTimers{}, Gate: condition.WaitingForGateCheck.New()}
	for _, id := range []string{"m", "w1", "w2"} {
		s.view.Machines = append(s.view.Machines, &rollout.Machine{ID: id, Master: id == "m", Alive: true, HealthyFor: time.Hour})
	}
	return s
}

// run commits one plan as if the pause after a failure had passed, and returns the object that is published.
func (s *gatedSite) run() string {
	s.gateFailedAt = time.Time{}
	s.view.State = rollout.Apply(s.view.State, s.plan(s.t.Context(), s.view, rollout.Gates{volumeGate})...)
	return s.failedGate.Args["object"]
}

func TestLeaseScheduler_ChecksGatesBeforeEachGrant(t *testing.T) {
	s := newGatedSite(t)
	s.api.set(t, "a", "degraded")
	require.Empty(t, s.run())
	require.Zero(t, s.api.requests.Load(), "no node waits")

	first, second := s.view.Machines[1], s.view.Machines[2]
	first.Request.Subject, second.Request.Subject = rollout.Reboot(""), rollout.Reboot("")
	require.Equal(t, "Volume storage/a", s.run())
	require.Empty(t, s.view.State.Leases)
	requests := s.api.requests.Load()
	s.gateFailedAt = time.Now().Add(time.Hour)
	require.Empty(t, s.plan(t.Context(), s.view, rollout.Gates{volumeGate}))
	require.Equal(t, requests, s.api.requests.Load(), "a failure is not checked again at once")

	s.api.set(t, "a", "healthy")
	require.Empty(t, s.run())
	lease := s.view.State.Leases[first.ID]
	require.NotZero(t, lease)

	s.api.set(t, "a", "degraded")
	s.run()
	require.Equal(t, lease, s.view.State.Leases[first.ID], "the drain itself degrades volumes")

	s.api.set(t, "a", "healthy")
	s.view.State = rollout.Apply(s.view.State, rollout.BeginRestart{ID: first.ID, Fence: lease.Fence})
	first.Request, first.CompletedFence = rollout.RestartRequest{}, lease.Fence
	s.run()
	require.Empty(t, s.view.State.Leases, "the release is committed before the gates are checked")
	s.api.set(t, "a", "degraded")
	require.Equal(t, "Volume storage/a", s.run())
	require.Empty(t, s.view.State.Leases)

	second.Request = rollout.RestartRequest{}
	require.Empty(t, s.run(), "the reboot was cancelled")
}
