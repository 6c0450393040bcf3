package bundles

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/bundle/store"
	"github.com/muster-edge/muster/internal/connlimit"
	"github.com/muster-edge/muster/k3s"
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

// Mirror serves the applications' container images to containerd, and prunes the bundle store. It starts the [Registry]
// once the site has an application.
type Mirror struct {
	controller.Env

	Store    store.Store
	Fetcher  Fetcher
	Registry *Registry
	K3s      interface{ State() k3s.State }
	// Address is [MirrorAddress] except in tests.
	Address string

	server   *http.Server
	serving  sync.WaitGroup
	pinned   []string
	prunedAt time.Time
}

const (
	// retention is how long a bundle that the site does not need stays in the store after it was written. `muster
	// rollout start` stages a bundle before it becomes the target.
	retention     = time.Hour
	pruneInterval = 10 * time.Minute
	// storeCheckInterval is how often the store is checked while the site has an application.
	storeCheckInterval = 15 * time.Second
	// maxConnections is far above what containerd needs, which is three per pull.
	maxConnections = 256
)

// Reconcile implements [controller.Reconciler].
func (m *Mirror) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	if !s.IsFounded() { // the copy of the ledger is being fetched again, so nothing may be pruned
		return controller.Result{}, nil
	}
	kept := s.RolloutState.KeptApplications()
	var result controller.Result
	if len(kept) > 0 {
		result.Next = storeCheckInterval
	}
	var facts site.ApplicationFacts
	for _, a := range kept {
		if m.Store.Has(a.Digest) {
			facts.Stored = append(facts.Stored, a.Digest)
			continue
		}
		problem, activity := m.Fetcher.ApplicationStatus(a)
		facts.Problem = condition.First(facts.Problem, problem)
		result.Conditions = slices.Concat(result.Conditions, problem.List(), activity.List())
	}
	m.Registry.serve(kept)
	if len(kept) > 0 && s.State.Policy.Kubernetes {
		if err := m.listen(ctx); err != nil {
			facts.Problem = condition.BundleMirrorFailed.New("address", m.Address, "error", err)
			result.Conditions = append(result.Conditions, facts.Problem)
		}
		state := m.K3s.State()
		facts.MirrorPending = m.server == nil || (state.Running && !state.UsesMirror)
	}
	result.Facts = func(f *site.Facts) { f.Application = facts }
	return result, m.prune(s, kept)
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

// Close stops the registry. Reconcile must have returned.
func (m *Mirror) Close() {
	if m.server == nil {
		return
	}
	if err := m.server.Close(); err != nil {
		m.Log.Warn("cannot stop the bundle mirror", "error", err)
	}
	m.serving.Wait()
}
