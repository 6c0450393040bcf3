// Package uitest provides fake sites for testing the web UI. Their machines serve the node API.
package uitest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/apitest"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// Site is the state that the fake machines report.
type Site struct {
	mu sync.Mutex // held while a request is served

	// Status is the status of the first machine, which serves site-wide requests.
	Status api.Status
	// CoordinatorConditions are the conditions that only the coordinator reports.
	CoordinatorConditions condition.Reports
	Nodes                 []api.Node
	Events                []api.Event // the same for every machine
	Rollout               api.Rollout
	// Config is the status of the site's configuration, and ConfigText is its content.
	Config     api.Configuration
	ConfigText string
	// Me is the calling user.
	Me    api.Me
	Users []api.User
	Audit []api.AuditEntry
	// Fetched, if not nil, blocks rollout requests until it is closed. It simulates a master's image fetch.
	Fetched  chan struct{}
	requests []string
}

// Token is the network token of every fake site.
const Token = "muster1-example-of-a-token-that-opens-nothing"

// Update changes the site's state under its lock.
func (s *Site) Update(update func(*Site)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	update(s)
}

// Requests returns the mutating requests received so far.
func (s *Site) Requests() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.requests)
}

// Start serves the API of every reachable machine, and returns a function that creates their clients.
func (s *Site) Start(t testing.TB) func(context.Context, string) (*api.Client, error) {
	t.Helper()
	dirs := map[string]string{}
	for i, node := range s.Nodes {
		if node.Path == api.PathNone {
			continue
		}
		dir, err := os.MkdirTemp("", "muster") // socket paths must be short
		require.NoError(t, err)
		server, err := api.Serve(dir, api.SocketName, s.routes(node, i == 0), slog.New(slog.DiscardHandler))
		require.NoError(t, err)
		t.Cleanup(func() {
			require.NoError(t, server.Close())
			require.NoError(t, os.RemoveAll(dir))
		})
		if dirs[node.ID] = dir; i == 0 {
			dirs[""] = dir
		}
	}
	return func(_ context.Context, id string) (*api.Client, error) {
		if dirs[id] == "" {
			return nil, errors.New("the node is unreachable")
		}
		client := api.NewClient(dirs[id])
		client.Site = "berlin"
		return client, nil
	}
}

func (s *Site) routes(node api.Node, first bool) http.Handler {
	status := func(context.Context, api.Empty) (api.Status, error) {
		status := s.Status
		if !first {
			status.ID, status.Hostname, status.Role, status.Conditions = node.ID, node.Hostname, node.Role, nil
		}
		if node.ID == status.Coordinator {
			status.Conditions = slices.Concat(s.CoordinatorConditions, status.Conditions)
		}
		return status, nil
	}
	changeRollout := func(_ context.Context, req api.RolloutRequest) (api.Rollout, error) {
		if req.Target != nil && strings.HasSuffix(req.Target.Source, ":none") {
			return api.Rollout{}, errors.New("the registry has no such image")
		}
		return s.Rollout, nil
	}
	token := Token
	mux := api.NewMux([]api.Handler{
		api.Handle(api.GetStatus, status),
		staticHandler(api.GetMe, &s.Me),
		api.Handle(api.GetUsers, func(context.Context, api.Empty) (api.Access, error) {
			return api.Access{Users: s.Users}, nil
		}),
		staticHandler(api.RemoveUser, new(api.Empty)),
		staticHandler(api.GetAudit, &s.Audit),
		staticHandler(api.GetNodes, &s.Nodes),
		staticHandler(api.GetEvents, &s.Events),
		staticHandler(api.GetRollout, &s.Rollout),
		api.Handle(api.ChangeRollout, changeRollout),
		staticHandler(api.GetConfig, &s.Config),
		api.Handle(api.GetConfigText, func(context.Context, api.Empty) (api.ConfigurationText, error) {
			return api.ConfigurationText{Text: s.ConfigText, ID: s.Config.ID()}, nil
		}),
		api.Handle(api.ChangeConfig, s.changeConfig),
		staticHandler(api.Reboot, &api.RebootState{Requested: true}),
		api.Handle(api.ChangeMember, s.changeMember),
		staticHandler(api.GetToken, &token),
		staticHandler(api.RotateToken, &token),
	})
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost && r.URL.Path == "/v1/rollout" && s.Fetched != nil {
			<-s.Fetched
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		body, _ := io.ReadAll(r.Body)
		r.Body = io.NopCloser(bytes.NewReader(body))
		caller := &api.Caller{Me: s.Me}
		mux.ServeHTTP(w, r.WithContext(api.WithCaller(r.Context(), caller)))
		if r.Method != http.MethodGet && !caller.DryRun {
			s.requests = append(s.requests, node.Hostname+" "+r.URL.Path+" "+string(body))
		}
	})
}

// staticHandler responds with the current value of *resp.
func staticHandler[Req, Resp any](e api.Endpoint[Req, Resp], resp *Resp) api.Handler {
	return api.Handle(e, func(context.Context, Req) (Resp, error) { return *resp, nil })
}

// changeMember returns a plan to replace or remove a master.
func (s *Site) changeMember(_ context.Context, req api.ChangeRequest) (api.Change, error) {
	i := slices.IndexFunc(s.Nodes, func(n api.Node) bool { return n.ID == req.Node })
	if i < 0 || !s.Nodes[i].Role.IsMaster() {
		return api.Change{}, fmt.Errorf("%w: the node is not a master", api.ErrRefused)
	}
	plan := api.Change{
		Action: req.Action, ID: req.Node, Hostname: s.Nodes[i].Hostname, State: api.ChangePlanned, Effects: []string{
			"its Node object is deleted, and its pods are rescheduled", "its etcd member is removed",
			"kiosk-4 is promoted to master, and its Kubernetes data is wiped except for local volumes",
			"when " + s.Nodes[i].Hostname + " returns, it wipes its Kubernetes data and rejoins as a worker",
		},
	}
	if req.Action == roles.RequestRemove {
		plan.Volumes = []string{"shop/db-2", "shop/db-2-wal"}
		plan.Effects = append(plan.Effects, "the data in these local volumes is lost: shop/db-2, shop/db-2-wal")
	}
	return plan, nil
}

// changeConfig returns a plan in which the last line of the configuration changes.
func (s *Site) changeConfig(_ context.Context, req api.ConfigurationRequest) (plan api.ConfigurationPlan, err error) {
	plan.Machines = slices.Clone(s.Config.Machines)
	plan.Diff = `--- current
+++ new
@@ -11,4 +11,4 @@
 k3s-agent:
   args:
-    - --kubelet-arg=max-pods=110
+    - --kubelet-arg=max-pods=200
`
	plan.Changes = []api.ConfigurationChange{
		{Key: "k3s-agent.args", Text: "--kubelet-arg=max-pods=200 instead of --kubelet-arg=max-pods=110", RestartScope: "k3s"},
	}
	for i := range plan.Machines {
		m := &plan.Machines[i]
		if m.Step = api.ConfigurationWaiting; m.Role == roles.Worker {
			m.RestartScope = "k3s"
		}
	}
	if !req.DryRun {
		plan.ID = "4-7a5c"
	}
	return plan, nil
}

// nodeID returns the ID of the nth machine.
func nodeID(n int) string {
	return "12D3KooW" + string(rune('A'+n)) + "kiosk7dQmVfXyTn2sJpLw4RzEbHgUc8aNvKt"
}

// Healthy returns a healthy site.
func Healthy() *Site { return HealthyOf(6) }

// HealthyOf returns a healthy site with at least three nodes.
func HealthyOf(nodes int) *Site {
	now := time.Now().UTC()
	s := &Site{Me: api.Me{Name: "anna", Role: roles.LevelAdmin}}
	nodeRoles := slices.Repeat([]roles.Role{roles.Worker}, nodes)
	copy(nodeRoles, []roles.Role{roles.MasterInit, roles.MasterHA, roles.MasterHA})
	for i, role := range nodeRoles {
		name := "kiosk-" + strconv.Itoa(1+i)
		s.Nodes = append(s.Nodes, api.Node{
			ID: nodeID(i), Hostname: name, Role: role, Address: "10.1.0." + strconv.Itoa(1+i), Phase: api.PhaseRunning,
			Ready: true, Path: api.PathDirect, Version: "v1.4.0", K3sVersion: "v1.36.3+k3s1", Slot: "active",
			Image: "sha256:7a5c", ImageVersion: "v8", LastSeen: now, Serial: fmt.Sprintf("PF4A%d", 7310+17*i),
			LANAddresses: []netip.Addr{netip.AddrFrom4([4]byte{192, 168, 7, byte(21 + i)})},
			Usage:        &api.Usage{CPU: uint8(4 + i*23%61), Memory: uint8(38 + i*17%55), Disk: uint8(21 + i*7%30)},
		})
		s.Rollout.Machines = append(s.Rollout.Machines, api.RolloutMachine{
			Hostname: name, ID: nodeID(i), Role: role, Step: rollout.Done, ImageVersion: "v8",
		})
		s.Config.Machines = append(s.Config.Machines, api.ConfigurationMachine{
			Hostname: name, ID: nodeID(i), Role: role, Step: api.ConfigurationApplied,
		})
	}
	s.Nodes[0].Path, s.Nodes[nodes-2].Path = api.PathSelf, api.PathRelay
	s.Status = api.Status{
		ID: nodeID(0), Hostname: "kiosk-1", Site: "da4ceba41999a572", Phase: api.PhaseRunning, Role: roles.MasterInit,
		Coordinator: nodeID(0), CoordinatorHostname: "kiosk-1", Voters: []string{nodeID(0), nodeID(1), nodeID(2)}, Quorum: true,
		FaultTolerance: api.FaultTolerance{Failures: 1, Masters: 3, Online: 3},
		DiskEncryption: api.DiskEncryptionTPM,
		Members:        len(nodeRoles), Verdict: api.VerdictGood,
		VIP: "192.168.7.10", VIPHolder: "kiosk-1",
		Health: apitest.Health(api.Check{Name: api.CheckCustom, State: api.CheckNotApplicable}),
	}
	s.Status.Health.Workloads = []api.Workload{
		{Kind: "StatefulSet", Namespace: "shop", Name: "db", Ready: 2, Wanted: 2},
		{Kind: "Deployment", Namespace: "shop", Name: "till", Ready: 3, Wanted: 3},
	}
	s.Status.Workloads = []api.Workload{
		{Kind: "Deployment", Namespace: "kube-system", Name: "coredns", Ready: 2, Wanted: 2}, s.Status.Health.Workloads[1],
	}
	ago := func(d time.Duration) time.Time { return now.Add(-d) }
	historyEntry := func(version, digest string, at time.Duration) rollout.HistoryEntry {
		return rollout.HistoryEntry{
			Image:  rollout.Image{Digest: digest, Version: version, Source: "oci:registry.example/os@" + digest},
			Origin: "command line", At: ago(at),
		}
	}
	s.Users = []api.User{
		{ID: nodeID(20), Name: "anna", Role: roles.LevelAdmin},
		{ID: nodeID(21), Name: "night-shift", Role: roles.LevelOperator, AddedBy: "anna"},
		{ID: nodeID(22), Name: "wall-display", Role: roles.LevelViewer, AddedBy: "anna"},
	}
	s.Audit = []api.AuditEntry{
		{
			Time: ago(50 * time.Minute), User: "anna", Role: roles.LevelAdmin, Route: "POST /v1/rollout",
			Target: "start sha256:7a5c", Outcome: "done",
		},
		{
			Time: ago(20 * time.Minute), User: "night-shift", Role: roles.LevelOperator, Route: "GET /v1/token",
			Outcome: "refused",
		},
	}
	s.Rollout.State = rollout.PhaseDone
	s.Rollout.Target = api.RolloutTarget{Version: "v8", Digest: "sha256:7a5c"}
	s.Rollout.History = []rollout.HistoryEntry{
		historyEntry("v6", "sha256:31d0", 40*24*time.Hour), historyEntry("v7", "sha256:9be2", 12*24*time.Hour),
		historyEntry("v8", "sha256:7a5c", 50*time.Minute),
	}
	s.Config.State = api.ConfigurationDone
	s.Config.Revision = &roles.Revision{Number: 3, Digest: "51d07a5c31d0", Author: "anna", CreatedAt: ago(5 * time.Hour)}
	s.Config.Previous = &roles.Revision{Number: 2, Digest: "9be251d07a5c", Author: "night-shift", CreatedAt: ago(9 * 24 * time.Hour)}
	s.ConfigText = `#cloud-config
# The kiosks in the hall.
p2p:
  lan: 192.168.7.0/24
users:
  - name: ops
    groups: [admin]
    ssh_authorized_keys: ["ssh-ed25519 AAAA… ops"]
k3s:
  enabled: true
k3s-agent:
  args:
    - --kubelet-arg=max-pods=110
`
	s.Events = []api.Event{
		{Time: ago(12 * 24 * time.Hour), Kind: "phase", Message: "running"},
		{Time: ago(50 * time.Minute), Kind: "rollout", Message: "started the rollout of v8", Reason: "requested by anna"},
		{Time: ago(31 * time.Minute), Kind: "rollout", Message: "the node is rebooting"},
		{Time: ago(30 * time.Minute), Kind: "image", Message: "booted v8", Reason: "sha256:7a5c"},
		{
			Time: ago(30*time.Minute - 4*time.Second), Kind: "vpn", Message: "the mesh is up with address 10.1.0.1",
			Reason: "using kernel WireGuard",
		},
		{Time: ago(29 * time.Minute), Kind: "phase", Message: "running"},
		{Time: ago(27 * time.Minute), Kind: "image", Message: "v8 passed its health check", Reason: "this node has been healthy for 2m"},
		{Time: ago(26 * time.Minute), Kind: "coordinator", Message: "this node is the coordinator"},
	}
	return s
}

// FailedApplication returns a site that has rolled back from a bundle.
func FailedApplication() *Site {
	s := Healthy()
	crashed := condition.PodRestarted.New(
		"namespace", "shop", "pod", "web-6f9", "chart", "till", "restarts", 5, "exit", "code 1")
	s.Rollout.State = rollout.PhaseHalted
	s.Rollout.Target = api.RolloutTarget{Version: "2.1", Digest: "sha256:b21f", IsBundle: true}
	s.Rollout.History[1].ApplicationDigest = "sha256:a21f"
	s.Rollout.Conditions = condition.List{
		condition.ApplicationRejected.New("version", "2.1"), crashed, condition.ApplicationRolledBack.New("version", "2.0"),
	}.Explain(nil)
	s.Rollout.Application = &api.RolloutApplication{
		State: rollout.ModeInstalled, Version: "2.0", Good: "2.0", Failed: "2.1", Reason: crashed.Report(nil),
	}
	return s
}

// MidRollout returns a site in the middle of a rollout, with one master offline.
func MidRollout() *Site {
	s := Healthy()
	s.Rollout.State = rollout.PhaseMasters
	blocked := condition.WaitingForOfflineMaster.New("node", "kiosk-2").List()
	for i, now := range []struct {
		version string
		step    rollout.Step
		reason  condition.List
	}{
		{"v7", rollout.Waiting, blocked},
		{"v7", rollout.Offline, condition.TypeRolloutProgressing.Pending("The node is unreachable. It will be upgraded when it is back online.").List()},
		{"v8", rollout.Done, nil},
		{"v8", rollout.Done, nil},
		{"v7", rollout.Waiting, condition.WaitingForMasterUpgrade.New("node", "kiosk-1").List()},
		{"v7", rollout.Skipped, condition.List{
			condition.TargetQuarantined.New("image", "v8"),
			condition.NodeRolledBack.New("node", "kiosk-6", "image", "v8", "previous", "v7"),
		}},
	} {
		s.Nodes[i].ImageVersion = now.version
		m := &s.Rollout.Machines[i]
		m.ImageVersion, m.Step, m.Conditions = now.version, now.step, now.reason.Explain(nil)
	}
	s.Config.State, s.Config.Previous = api.ConfigurationProgressing, s.Config.Revision
	s.Config.Revision = &roles.Revision{Number: 4, Digest: "31d051d07a5c", Author: "anna", CreatedAt: time.Now().Add(-2 * time.Minute)}
	for i, now := range []api.ConfigurationMachine{
		{Step: api.ConfigurationApplied},
		{Step: api.ConfigurationOffline, Conditions: condition.TypeRolloutProgressing.Pending("The node will apply the configuration when it is back online.").List().Explain(nil)},
		{Step: api.ConfigurationApplied},
		{Step: api.ConfigurationApplied},
		{Step: api.ConfigurationTesting, RestartScope: "k3s"},
		{Step: api.ConfigurationPartial, Conditions: condition.ConfigEdited.New().List().Explain(nil)},
	} {
		m := &s.Config.Machines[i]
		m.Step, m.Conditions, m.RestartScope = now.Step, now.Conditions, now.RestartScope
	}
	dead := &s.Nodes[1]
	dead.Usage = nil
	unreachable := condition.NodeUnreachable.New("duration", 250*time.Second).About(dead.ID)
	dead.Condition = unreachable.Report(func(string) string { return dead.Hostname })
	dead.Ready, dead.Path, dead.Reason = false, api.PathNone, dead.Condition.Text()
	dead.LastSeen = dead.LastSeen.Add(-250 * time.Second)
	s.CoordinatorConditions = condition.List{
		unreachable, condition.WorkloadsFailedOver.New().About(dead.ID),
		condition.VolumesUnavailable.New("claims", "shop/db-2", "count", 1, "node", dead.ID).About(dead.ID),
	}.Explain(func(string) string { return dead.Hostname })
	s.Status.Health.Checks = apitest.Health(
		api.Check{
			Name: api.CheckNodes, State: api.CheckFailing, Subjects: []string{dead.Hostname},
			Causes: condition.Reports{dead.Condition},
		},
		api.Check{Name: api.CheckApplication, State: api.CheckFailing, Subjects: []string{"shop/db"}},
		api.Check{Name: api.CheckRedundancy, State: api.CheckFailing},
		s.Status.Health.Check(api.CheckCustom),
	).Checks
	s.Status.Health.Workloads[0].Ready = 1
	s.Status.Health.Unavailable = []api.Workload{{Kind: "Deployment", Namespace: "monitoring", Name: "grafana", Wanted: 1}}
	s.Status.FaultTolerance = api.FaultTolerance{Masters: 3, Online: 2}
	s.Nodes = append(s.Nodes, api.Node{
		ID: nodeID(9), Hostname: "kiosk-1", Serial: "PF3XK9T2", Phase: api.PhasePending,
		Pending: &api.Pending{Source: netip.MustParseAddr("192.168.7.40"), OnLAN: true, MACs: []string{"52:54:00:12:34:56"}},
	})
	return s
}
