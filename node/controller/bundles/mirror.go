package bundles

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/connlimit"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/node/bundlestore"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

// MirrorAddress is where containerd finds the [Registry]. The port is privileged, so that no user can take it and answer
// for image tags.
const MirrorAddress = "127.0.0.1:1005"

// MirrorURL returns [k3s.Spec.Mirror] for a site. It is empty unless the site has an application.
func MirrorURL(state rollout.State) string {
	if len(state.KeptApplications()) == 0 {
		return ""
	}
	return "http://" + MirrorAddress
}

// Fetcher reports why an application is not in the store; *fetcher.Fetcher implements it.
type Fetcher interface {
	ApplicationStatus(rollout.Application) (problem, activity condition.Condition)
}

// Mirror runs the [Registry] once the site has an application, and maintains the store.
type Mirror struct {
	controller.Env

	Store    bundlestore.Store
	Fetcher  Fetcher
	Registry *Registry
	K3s      interface{ State() k3s.State }
	// Address is [MirrorAddress] except in tests.
	Address string

	// Only Reconcile and Close use these.
	server   *http.Server
	serving  sync.WaitGroup
	pinned   []string
	prunedAt time.Time

	mu    sync.Mutex
	facts site.ApplicationFacts
}

const (
	// retention is how long a bundle that the site does not need stays in the store after it was written. `muster
	// rollout start` stages a bundle before it becomes the target.
	retention     = time.Hour
	pruneInterval = 10 * time.Minute
	// maxConnections is far above what containerd needs, which is three per pull.
	maxConnections = 256
)

// Info implements [controller.Controller].
func (*Mirror) Info() controller.Info {
	return controller.Info{
		Name: "bundle-mirror", Scope: controller.Member, Period: 15 * time.Second,
		Description:  "Serves the applications' container images to containerd, and prunes the bundle store.",
		WatchesPeers: true,
	}
}

// Reconcile implements [controller.Controller].
func (m *Mirror) Reconcile(ctx context.Context, s *site.Snapshot) (conditions condition.List, err error) {
	if !s.IsFounded() { // the copy of the ledger is being fetched again, so nothing may be pruned
		return nil, nil
	}
	kept := s.RolloutState.KeptApplications()
	var facts site.ApplicationFacts
	for _, a := range kept {
		if m.Store.Has(a.Digest) {
			facts.Stored = append(facts.Stored, a.Digest)
			continue
		}
		problem, activity := m.Fetcher.ApplicationStatus(a)
		facts.Problem = condition.First(facts.Problem, problem)
		conditions = slices.Concat(conditions, problem.List(), activity.List())
	}
	m.Registry.serve(kept)
	if len(kept) > 0 && s.State.Policy.Kubernetes {
		if err := m.listen(ctx); err != nil {
			facts.Problem = condition.BundleMirrorFailed.New("address", m.Address, "error", err)
			conditions = append(conditions, facts.Problem)
		}
		state := m.K3s.State()
		facts.MirrorPending = m.server == nil || (state.Running && !state.UsesMirror)
	}
	m.mu.Lock()
	changed := !reflect.DeepEqual(facts, m.facts)
	m.facts = facts
	m.mu.Unlock()
	if changed {
		m.Changed()
	}
	return conditions, m.prune(s, kept)
}

func (m *Mirror) listen(ctx context.Context) error {
	if m.server != nil {
		return nil
	}
	listener, err := connlimit.New(maxConnections, nil).Listen(ctx, "tcp", m.Address)
	if err != nil {
		return err
	}
	server := connlimit.NewHTTPServer(m.Registry, m.Log)
	m.server = server
	m.serving.Go(func() {
		if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
			m.Log.Error("the bundle mirror stopped", "error", err)
		}
	})
	return nil
}

// prune pins what the site needs, and removes the rest.
func (m *Mirror) prune(s *site.Snapshot, kept []rollout.Application) error {
	var pins []string
	// containerd still has the images of a failed application, so their tags remain taken.
	for _, a := range append(kept, s.RolloutState.Application.Failed) {
		if !a.IsZero() {
			pins = append(pins, a.Digest, a.Bundle)
		}
	}
	for _, offer := range s.Offers() {
		if offer.Node == s.Self {
			pins = append(pins, offer.Digest)
		}
	}
	if slices.Equal(pins, m.pinned) && time.Since(m.prunedAt) < pruneInterval {
		return nil
	}
	if err := m.Store.Pin(pins); err != nil {
		return err
	}
	m.pinned = pins
	m.prunedAt = time.Now()
	if next, _ := s.NextImage(); next.Digest != "" { // the OS image of the next bundle may take hours
		return nil
	}
	return m.Store.Prune(retention)
}

// ReportFacts adds the node's applications.
func (m *Mirror) ReportFacts(f *site.Facts) {
	m.mu.Lock()
	defer m.mu.Unlock()
	f.Application = m.facts
}

// Close stops the registry. Reconcile must have returned.
func (m *Mirror) Close() error {
	if m.server == nil {
		return nil
	}
	defer m.serving.Wait()
	if err := m.server.Close(); err != nil {
		return fmt.Errorf("stop the bundle mirror: %w", err)
	}
	return nil
}
