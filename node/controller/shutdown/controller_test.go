package shutdown

import (
	"context"
	"errors"
	"fmt"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/k3s/admin"
	"github.com/muster-edge/muster/k3s/pods"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// machine is a node without quorum, and all of its controller's dependencies.
type machine struct {
	*Controller
	id    roles.NodeID
	peers map[roles.NodeID]*machine
	// stopTime is how long its applications take to stop.
	stopTime time.Duration
	// handoverTime is how long its handover takes.
	handoverTime time.Duration

	keepsPartner bool

	start time.Time
	steps []string // with their times
}

// newSite returns the master "m" and the worker "w".
func newSite(t *testing.T) (master, worker *machine) {
	peers := map[roles.NodeID]*machine{}
	for _, id := range []roles.NodeID{"m", "w"} {
		m := &machine{id: id, peers: peers, start: time.Now()}
		m.Controller = &Controller{Env: controllertest.Env(nil), Site: m, Raft: m, Mesh: m, Host: m, Loop: m, Pods: m, Tiebreaker: m, Duties: m}
		m.MarkerFile = t.TempDir() + "/shutdown.json"
		peers[id] = m
	}
	return peers["m"], peers["w"]
}

func (m *machine) note(step string) {
	m.steps = append(m.steps, fmt.Sprint(step, " ", time.Since(m.start)))
}

func (m *machine) Snapshot() (*site.Snapshot, error) {
	return &site.Snapshot{Self: m.id, View: decisions.NewView(1), State: roles.State{
		Members: []roles.Member{{ID: "m"}, {ID: "w"}}, Roles: map[roles.NodeID]roles.Role{"m": roles.Master, "w": roles.Worker},
	}}, nil
}

func (m *machine) Status() ledger.Status { return ledger.Status{} }

func (m *machine) ShutDown() error {
	m.keepsPartner = true
	return nil
}

// StopDisruptive runs the controller, as the loop does after an order.
func (m *machine) StopDisruptive() {
	s, _ := m.Snapshot()
	go func() { _, _ = m.Reconcile(context.Background(), s) }()
}

func (m *machine) Open(_ context.Context, to roles.NodeID) (Stream, error) {
	if m.peers[to] == nil {
		return nil, net.ErrClosed
	}
	near, far := net.Pipe()
	go m.peers[to].Serve(m.id, far)
	return near, nil
}

func (m *machine) HandOver(ctx context.Context, _ *site.Snapshot) error {
	m.note("handover")
	return process.Sleep(ctx, m.handoverTime)
}

func (m *machine) Drain(context.Context, *site.Snapshot, *admin.DrainState) condition.Condition {
	return condition.DrainAwaitsBudget.New("pod", "db", "budget", "db")
}

func (m *machine) StopPods(_ context.Context, group pods.Group, timeout time.Duration) error {
	if group == pods.All {
		m.note("system")
		return nil
	}
	m.note("applications")
	time.Sleep(min(m.stopTime, timeout))
	if m.stopTime > timeout {
		return errors.New("killed")
	}
	return nil
}

func (m *machine) PowerOff(context.Context) error {
	m.note("off")
	return nil
}

func settle() {
	time.Sleep(time.Hour)
	synctest.Wait()
}

var wholeSite = api.ShutdownRequest{Site: true, Timeout: time.Minute, Confirm: true}

func TestShutdown_KeepsStorageUntilAllApplicationsHaveStopped(t *testing.T) {
	for slow := range 2 {
		synctest.Test(t, func(t *testing.T) {
			master, worker := newSite(t)
			both := []*machine{master, worker}
			both[slow].stopTime = 20 * time.Second
			result, err := master.Request(t.Context(), wholeSite)
			require.NoError(t, err)
			require.Empty(t, result.Problems)
			settle()
			for _, m := range both {
				require.Equal(t, []string{"applications 0s", "system 20s", "off 23s"}, m.steps)
				require.True(t, m.keepsPartner)
				f := site.Facts{Ready: true}
				m.ReportFacts(&f)
				require.Equal(t, site.Facts{ShutDown: true, SiteShutDown: true}, f)
			}
		})
	}
}

func TestShutdown_ReportsAndOutlastsFailedNode(t *testing.T) {
	for off, fail := range map[string]func(*machine){
		"off 1m3s": func(w *machine) { w.stopTime = time.Hour },
		"off 13s":  func(w *machine) { delete(w.peers, w.id) },
	} {
		synctest.Test(t, func(t *testing.T) {
			master, worker := newSite(t)
			fail(worker)
			result, err := master.Request(t.Context(), wholeSite)
			require.NoError(t, err)
			require.Len(t, result.Problems, 1)
			require.Contains(t, result.Problems, master.NodeName("w"))
			settle()
			require.Contains(t, master.steps, off)
		})
	}
}

func TestShutdown_OutlastsSilentMasterAndIgnoresDuplicate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		master, worker := newSite(t)
		for range 2 {
			require.Empty(t, master.send(t.Context(), "w", order{time.Minute}))
		}
		settle()
		require.Equal(t, []string{"applications 0s", "system 1m15s", "off 1m18s"}, worker.steps)
	})
}

func TestShutdown_WorkerCannotShutOthersDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		master, worker := newSite(t)
		_, err := worker.Request(t.Context(), wholeSite)
		require.ErrorIs(t, err, api.ErrRefused)
		require.NotEmpty(t, worker.send(t.Context(), "m", order{time.Minute}))
		settle()
		require.Empty(t, append(master.steps, worker.steps...))
	})
}

func TestShutdown_OfNodeNeedsConfirmationOnlyForQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		master, worker := newSite(t)
		req := api.ShutdownRequest{Timeout: time.Minute, Confirm: true}
		_, err := master.Request(t.Context(), req)
		require.ErrorIs(t, err, api.ErrRefused)
		_, err = master.Request(t.Context(), api.ShutdownRequest{Site: true, Confirm: true})
		require.Error(t, err, "it has no timeout")
		_, err = worker.Request(t.Context(), req)
		require.NoError(t, err)
		settle()
		require.Empty(t, master.steps)
		require.Equal(t, []string{"handover 0s", "applications 30s", "system 30s", "off 33s"}, worker.steps, "a budget only delays it")
		var f site.Facts
		worker.ReportFacts(&f)
		require.Equal(t, site.Facts{ShutDown: true}, f)
	})
}

func TestShutdown_OutlastsHandoverThatHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, worker := newSite(t)
		worker.handoverTime = 24 * time.Hour
		_, err := worker.Request(t.Context(), api.ShutdownRequest{Timeout: time.Minute, Confirm: true})
		require.NoError(t, err)
		settle()
		require.Equal(t, []string{"handover 0s", "applications 30s", "system 30s", "off 33s"}, worker.steps)
	})
}

func TestShutdown_IsResumedAfterAgentIsKilled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		master, killed := newSite(t)
		_, next := newSite(t)
		next.MarkerFile = killed.MarkerFile
		s, _ := next.Snapshot()
		_, err := next.Reconcile(t.Context(), s)
		require.NoError(t, err)
		synctest.Wait()
		require.Empty(t, next.steps, "there is no order yet")

		killed.stopTime = 20 * time.Second
		_, err = master.Request(t.Context(), wholeSite)
		require.NoError(t, err)
		_, err = next.Reconcile(t.Context(), s)
		require.NoError(t, err)
		settle()
		require.Equal(t, []string{"applications 20s", "system 1m0s", "off 1m3s"}, next.steps)
	})
}
