// Package uitest has sites for the page to show. Their machines answer over the node API, as real ones do.
package uitest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// Site is what the machines of a site say.
type Site struct {
	mu sync.Mutex // while the machines answer

	// Status is that of the first machine, which answers for the site.
	Status api.Status
	// Planned is what the coordinator alone waits for.
	Planned []string
	Nodes   []api.Node
	Events  []api.Event // on every machine
	Rollout api.Rollout
	// Given is the site's configuration, and Text what is in it.
	Given api.Configuration
	Text  string
	// Me is who asks.
	Me        api.Me
	Operators []api.Operator
	Audit     []api.AuditEntry
	// Fetched, if set, is closed when a master has fetched the image that a rollout is to bring.
	Fetched chan struct{}
	asked   []string
}

// Token is that of all these sites.
const Token = "muster1-example-of-a-token-that-opens-nothing"

// Change has the machines say something else from now on.
func (s *Site) Change(by func(*Site)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	by(s)
}

// Asked returns what was asked for that changes something.
func (s *Site) Asked() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.asked)
}

// Start has all machines answer that are seen, and returns how they are asked.
func (s *Site) Start(t testing.TB) func(context.Context, string) (*api.Client, error) {
	t.Helper()
	dirs := map[string]string{}
	for i, node := range s.Nodes {
		if node.Path == api.PathNone {
			continue
		}
		dir, err := os.MkdirTemp("", "muster") // the path of a socket has to be short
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
			return nil, errors.New("it does not answer")
		}
		return api.NewClient(dirs[id]), nil
	}
}

func (s *Site) routes(node api.Node, first bool) http.Handler {
	status := func(context.Context, api.None) (api.Status, error) {
		status := s.Status
		if !first {
			status.ID, status.Hostname, status.Role, status.WaitingFor = node.ID, node.Hostname, node.Role, nil
		}
		if node.ID == status.Coordinator {
			status.WaitingFor = slices.Concat(s.Planned, status.WaitingFor)
		}
		return status, nil
	}
	changeRollout := func(_ context.Context, asked api.RolloutRequest) (api.Rollout, error) {
		if asked.Target != nil && strings.HasSuffix(asked.Target.Source, ":none") {
			return api.Rollout{}, errors.New("the registry has no such image")
		}
		return s.Rollout, nil
	}
	token := Token
	mux := api.Mux([]api.Handler{
		api.Handle(api.GetStatus, status),
		says(api.GetMe, &s.Me),
		says(api.GetOperators, &s.Operators),
		says(api.RemoveOperator, new(api.None)),
		says(api.GetAudit, &s.Audit),
		says(api.GetNodes, &s.Nodes),
		says(api.GetEvents, &s.Events),
		says(api.GetRollout, &s.Rollout),
		api.Handle(api.ChangeRollout, changeRollout),
		says(api.GetConfig, &s.Given),
		api.Handle(api.GetConfigText, func(context.Context, api.None) (api.ConfigurationText, error) {
			return api.ConfigurationText{Text: s.Text, ID: s.Given.ID()}, nil
		}),
		api.Handle(api.ChangeConfig, s.configure),
		says(api.Reboot, &api.RebootState{Asked: true}),
		api.Handle(api.ChangeMember, s.change),
		says(api.GetToken, &token),
		says(api.RotateToken, &token),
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
		if r.Method != http.MethodGet && !caller.Plans {
			s.asked = append(s.asked, node.Hostname+" "+r.URL.Path+" "+string(body))
		}
	})
}

// says answers what stands there then.
func says[Asked, Answered any](e api.Endpoint[Asked, Answered], answer *Answered) api.Handler {
	return api.Handle(e, func(context.Context, Asked) (Answered, error) { return *answer, nil })
}

// change replaces or removes a master.
func (s *Site) change(_ context.Context, asked api.ChangeRequest) (api.Change, error) {
	i := slices.IndexFunc(s.Nodes, func(n api.Node) bool { return n.ID == asked.Node })
	if i < 0 || !s.Nodes[i].Role.IsMaster() {
		return api.Change{}, fmt.Errorf("%w: it is no master", api.ErrRefused)
	}
	return api.Change{
		Do: asked.Do, ID: asked.Node, Hostname: s.Nodes[i].Hostname, State: api.ChangePlanned, Effects: []string{
			"its Node is deleted, and its pods are started elsewhere", "its etcd member is removed, by ID",
			"kiosk-4 becomes a master in its place: its Kubernetes data is wiped, but for local volumes",
			"it is a worker when it is back, keeps its address, and wipes before it joins",
		},
	}, nil
}

// configure gives the site another configuration, whose last line is new.
func (s *Site) configure(_ context.Context, asked api.ConfigurationRequest) (plan api.ConfigurationPlan, err error) {
	if strings.Contains(asked.Text, "wrong") {
		return plan, api.Misused(errors.New("the configuration:3:1: wrong: this key is not known"))
	}
	plan.Machines = slices.Clone(s.Given.Machines)
	if asked.Text == s.Text {
		return plan, nil
	}
	plan.Difference = `--- now
+++ then
@@ -11,4 +11,4 @@
 k3s-agent:
   args:
-    - --kubelet-arg=max-pods=110
+    - --kubelet-arg=max-pods=200
`
	plan.Changes = []api.ConfigurationChange{
		{Key: "k3s-agent.args", Text: "--kubelet-arg=max-pods=200 in place of --kubelet-arg=max-pods=110", Needs: "k3s"},
	}
	for i := range plan.Machines {
		m := &plan.Machines[i]
		if m.Step = api.ConfigurationWaits; m.Role == roles.Worker {
			m.Needs = "k3s"
		}
	}
	if !asked.DryRun {
		plan.ID = "4-7a5c"
	}
	return plan, nil
}

// id is that of the nth machine.
func id(n int) string {
	return "12D3KooW" + string(rune('A'+n)) + "kiosk7dQmVfXyTn2sJpLw4RzEbHgUc8aNvKt"
}

// Healthy is a site in which nothing is wrong.
func Healthy() *Site {
	now := time.Now().UTC()
	s := &Site{Me: api.Me{Name: "anna", Role: roles.RightAdmin}}
	places := []roles.Role{
		roles.MasterInit, roles.MasterHA, roles.MasterHA, roles.Worker, roles.Worker, roles.Worker,
	}
	for i, role := range places {
		name := "kiosk-" + string(rune('1'+i))
		s.Nodes = append(s.Nodes, api.Node{
			ID: id(i), Hostname: name, Role: role, Address: "10.1.0." + string(rune('1'+i)), Phase: api.PhaseRunning,
			Ready: true, Path: api.PathDirect, Version: "v1.4.0", K3sVersion: "v1.36.3+k3s1", Slot: "active",
			Image: "sha256:7a5c", ImageVersion: "v8", LastSeen: now,
		})
		s.Rollout.Machines = append(s.Rollout.Machines, api.RolloutMachine{
			Hostname: name, ID: id(i), Role: role, Step: rollout.Done, ImageVersion: "v8",
		})
		s.Given.Machines = append(s.Given.Machines, api.ConfigurationMachine{
			Hostname: name, ID: id(i), Role: role, Step: api.ConfigurationTaken,
		})
	}
	s.Nodes[0].Path, s.Nodes[4].Path = api.PathSelf, api.PathRelay
	s.Status = api.Status{
		ID: id(0), Hostname: "kiosk-1", Site: "da4ceba41999a572", Phase: api.PhaseRunning, Role: roles.MasterInit,
		Coordinator: id(0), CoordinatorHostname: "kiosk-1", Voters: []string{id(0), id(1), id(2)}, Quorum: true,
		MayFail: "one master of 3", DiskOpens: "with its TPM and kiosk-2 or kiosk-3 on its link: a thief needs two machines",
		Members: len(places), Verdict: api.VerdictGood,
	}
	ago := func(d time.Duration) time.Time { return now.Add(-d) }
	past := func(version, digest string, at time.Duration) rollout.Past {
		return rollout.Past{
			Image:  rollout.Image{Digest: digest, Version: version, Source: "oci:registry.example/box@" + digest},
			Origin: "command line", At: ago(at),
		}
	}
	end := now.AddDate(0, 3, 0)
	s.Operators = []api.Operator{
		{ID: id(20), Name: "anna", Role: roles.RightAdmin, Expires: end, By: "kiosk-1"},
		{ID: id(21), Name: "night-shift", Role: roles.RightOperator, Expires: end.AddDate(0, -2, 0), By: "kiosk-3"},
		{ID: id(22), Name: "wall-display", Role: roles.RightViewer, Expires: end.AddDate(1, 0, 0), By: "kiosk-3"},
	}
	s.Audit = []api.AuditEntry{
		{
			Time: ago(50 * time.Minute), Operator: "anna", Role: roles.RightAdmin, Route: "POST /v1/rollout",
			Target: "start sha256:7a5c", Outcome: "done",
		},
		{
			Time: ago(20 * time.Minute), Operator: "night-shift", Role: roles.RightOperator, Route: "GET /v1/token",
			Outcome: "refused",
		},
	}
	s.Rollout.State = rollout.PhaseDone
	s.Rollout.Target = api.RolloutTarget{Version: "v8", Digest: "sha256:7a5c"}
	s.Rollout.Past = []rollout.Past{
		past("v6", "sha256:31d0", 40*24*time.Hour), past("v7", "sha256:9be2", 12*24*time.Hour),
		past("v8", "sha256:7a5c", 50*time.Minute),
	}
	s.Given.State = api.ConfigurationSettled
	s.Given.Revision = &roles.Revision{Number: 3, Digest: "51d07a5c31d0", By: "anna", At: ago(5 * time.Hour)}
	s.Given.Before = &roles.Revision{Number: 2, Digest: "9be251d07a5c", By: "night-shift", At: ago(9 * 24 * time.Hour)}
	s.Text = `#cloud-config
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
		{Time: ago(12 * 24 * time.Hour), Kind: "phase", What: "running"},
		{Time: ago(50 * time.Minute), Kind: "rollout", What: "the site is to run v8 (command line)", Reason: "asked here"},
		{Time: ago(31 * time.Minute), Kind: "rollout", What: "this machine restarts, in its turn"},
		{Time: ago(30 * time.Minute), Kind: "image", What: "booted v8", Reason: "sha256:7a5c"},
		{Time: ago(30*time.Minute - 4*time.Second), Kind: "vpn", What: "mesh address 10.1.0.1", Reason: "kernel"},
		{Time: ago(29 * time.Minute), Kind: "phase", What: "running"},
		{Time: ago(27 * time.Minute), Kind: "image", What: "v8 proved good", Reason: "this node has been healthy for 2m0s"},
		{Time: ago(26 * time.Minute), Kind: "coordinator", What: "this node coordinates the site"},
	}
	return s
}

// HalfWay is a site on its way to another image, in which a master has died.
func HalfWay() *Site {
	s := Healthy()
	s.Rollout.State = rollout.PhaseMasters
	blocked := "kiosk-2, another master, is off or cut off: switch it on, or `muster node remove kiosk-2 --yes`"
	for i, now := range []struct {
		version string
		step    rollout.Step
		reason  string
	}{
		{"v7", rollout.Waiting, blocked},
		{"v7", rollout.Off, "it is off or cut off, and catches up when it is back"},
		{"v8", rollout.Done, ""},
		{"v8", rollout.Done, ""},
		{"v7", rollout.Waiting, "masters go first, and kiosk-1 has not arrived"},
		{"v7", rollout.Stays, "v8 is in quarantine: kiosk-6 did not stay with v8 and runs v7"},
	} {
		s.Nodes[i].ImageVersion = now.version
		m := &s.Rollout.Machines[i]
		m.ImageVersion, m.Step, m.Reason = now.version, now.step, now.reason
	}
	s.Given.State, s.Given.Before = api.ConfigurationMoves, s.Given.Revision
	s.Given.Revision = &roles.Revision{Number: 4, Digest: "31d051d07a5c", By: "anna", At: time.Now().Add(-2 * time.Minute)}
	for i, now := range []api.ConfigurationMachine{
		{Step: api.ConfigurationTaken},
		{Step: api.ConfigurationOff, Reason: "it takes this one when it is back"},
		{Step: api.ConfigurationTaken},
		{Step: api.ConfigurationTaken},
		{Step: api.ConfigurationTries, Needs: "k3s"},
		{Step: api.ConfigurationOwn, Reason: "a person changed it there"},
	} {
		m := &s.Given.Machines[i]
		m.Step, m.Reason, m.Needs = now.Step, now.Reason, now.Needs
	}
	dead := &s.Nodes[1]
	dead.Ready, dead.Path, dead.Reason = false, api.PathNone, "not seen for 4m10s"
	dead.LastSeen = dead.LastSeen.Add(-250 * time.Second)
	s.Planned = []string{"kiosk-2: it has been dead for 4m10s: power it on, or its place goes to another node after 15m0s"}
	s.Status.WaitingFor = []string{"this node restarts into v8 in its turn: " + blocked}
	return s
}
