package application

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/bundle"
	"github.com/muster-edge/muster/bundle/helm"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/internal/netprobe"
	"github.com/muster-edge/muster/k3s/workloads"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/health"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

const (
	testDeadline = 3 * time.Minute
	testSoak     = time.Minute
)

// rig runs a controller on a site of one master. It is also the controller's bundle store and secrets.
type rig struct {
	*controllertest.SingleNodeSite

	t          *testing.T
	helm       *fakeHelm
	k3s        controllertest.K3s
	controller *Controller
	conditions condition.List
	facts      *site.Facts
	soak       time.Duration

	applications map[string]*bundle.Application
	archives     map[v1.Hash]string
	values       map[string]config.ChartValues // by ID
	fullNodes    []string
	portProblem  condition.Condition
	otherProblem condition.Condition // of otherService
}

func newRig(t *testing.T, h *fakeHelm) *rig {
	r := &rig{
		SingleNodeSite: controllertest.NewSingleNodeSite(t), t: t, helm: h, k3s: controllertest.K3s{Serving: true},
		applications: map[string]*bundle.Application{}, archives: map[v1.Hash]string{},
		values: map[string]config.ChartValues{"": {}}, soak: testSoak,
	}
	r.restart()
	return r
}

// restart replaces the controller, as a power cut or another coordinator does.
func (r *rig) restart() {
	r.controller = &Controller{
		Env: controllertest.Env(r.Ledger), Helm: r.helm, Cluster: r.helm, Bundles: r, Secrets: r, Nodes: r, K3s: &r.k3s,
		Site: r.Watch, Quorum: r.Ledger, Deadline: testDeadline,
		Requester: r, Evidence: health.NewEvidence(health.Interval, health.Grace),
	}
}

// otherService is outside the charts, and has a declared request.
const otherService = "Service wiki/web"

func (*fakeHelm) ListRequests(context.Context) ([]workloads.Request, error) {
	return []workloads.Request{{Port: netprobe.Port{Name: otherService}, Version: 1}}, nil
}

func (r *rig) Send(_ context.Context, _ *site.Snapshot, ports []netprobe.Port) (all []health.Response) {
	for _, p := range ports {
		response := health.Response{Problem: r.portProblem}
		if p.Name == otherService {
			response.Problem = r.otherProblem
		}
		all = append(all, response)
	}
	return all
}

func (r *rig) Load(digest string) (*bundle.Application, error) {
	if app := r.applications[digest]; app != nil {
		return app, nil
	}
	return nil, errors.New("not staged")
}

func (r *rig) ChartPath(_ string, chart bundle.Chart) (string, error) {
	return r.archives[chart.Archive.Digest], nil
}

func (r *rig) Values(_ decisions.View, id string) (config.ChartValues, error) {
	if values, exist := r.values[id]; exist {
		return values, nil
	}
	return nil, member.ErrValuesLost
}

func (r *rig) NodesWithDiskPressure(context.Context) ([]string, error) { return r.fullNodes, nil }

func hashOf(text string) v1.Hash {
	hash, _, _ := v1.SHA256(strings.NewReader(text))
	return hash
}

// stage stores an application, and makes it the target.
func (r *rig) stage(version string, charts ...bundle.Chart) rollout.Application {
	app := &bundle.Application{Digest: hashOf(version), Version: version, Charts: charts}
	r.applications[app.Digest.String()] = app
	target := rollout.Image{Digest: app.Digest.String(), Version: version}
	target.Application = rollout.Application{Digest: app.Digest.String(), Version: version, Bundle: app.Digest.String()}
	settings, _, err := roles.Read[roles.Settings](r.Ledger.View(), roles.KeySettings)
	require.NoError(r.t, err)
	settings.Value.Strategy.Soak = r.soak
	_, err = site.Commit(r.t.Context(), r.Ledger, roles.KeySettings, settings, decisions.Txn{})
	require.NoError(r.t, err)
	r.decide(rollout.Start{Target: target, Origin: "test", Revision: version})
	return r.Snapshot().RolloutState.WantedApplication()
}

// begin puts an application on trial.
func (r *rig) begin(version string, charts ...bundle.Chart) {
	r.decide(rollout.BeginTrial{Application: r.stage(version, charts...)})
}

func (r *rig) decide(d rollout.Decision) {
	committed, err := r.Snapshot().CommitRollout(r.t.Context(), r.Ledger, d)
	require.NoError(r.t, err)
	require.True(r.t, committed)
}

// tryValues gives the target values for one chart, and puts that pair on trial. Their text is also their ID.
func (r *rig) tryValues(chart, text string) {
	r.values[text] = config.ChartValues{chart: config.Secret(text)}
	r.decide(rollout.SetValues{Values: text})
	r.decide(rollout.BeginTrial{Application: r.Snapshot().RolloutState.WantedApplication()})
}

func (r *rig) state() rollout.ApplicationState { return r.Snapshot().RolloutState.Application }

func (r *rig) step(ctx context.Context) error {
	result, err := r.controller.Reconcile(ctx, r.Snapshot())
	r.conditions = result.Conditions
	r.facts = result.ReportedFacts()
	return err
}

// run reconciles once a second, in virtual time.
func (r *rig) run(duration time.Duration) {
	r.t.Helper()
	for end := time.Now().Add(duration); time.Now().Before(end); time.Sleep(time.Second) {
		require.NoError(r.t, r.step(r.t.Context()))
	}
}

// requireInstalled runs for the time in which any trial and its rollback must end, and checks the outcome.
func (r *rig) requireInstalled(version string) {
	r.t.Helper()
	r.run(testDeadline + 2*time.Minute)
	require.Equal(r.t, rollout.ModeInstalled, r.state().Mode, "%v", r.conditions)
	require.Equal(r.t, version, r.state().Good.Version)
}

// fakeChart returns a chart for a fakeHelm. If its content or the site's values name a fault, it has that fault.
func fakeChart(name, content string) bundle.Chart {
	return bundle.Chart{Name: name, Namespace: "shop", Values: content}
}

// fakeHelm is a cluster in which every release has one pod.
type fakeHelm struct {
	releases map[helm.ID]helm.Release
	running  map[string]string    // the content and values of each chart
	since    map[string]time.Time // of running
	stuck    map[string]bool      // a StatefulSet's pod has crashed, and is not replaced
	outdated []string             // the UIDs of the pods that have missed a change
	applied  []string             // "NAME CONTENT", with " without hooks"
	// beforeApply can fail or block a run.
	beforeApply func(context.Context) error
	outage      error
	// isCutShort makes the next run end with errPowerCut, after it has changed the objects.
	isCutShort bool
	// hasMetWebhook means that a chart with the fault "webhook" has refused the change of another.
	hasMetWebhook      bool
	isInstallingAddons bool
	keptCRDs           bool     // in the last run
	repaired, accepted []string // the charts' names
	observed           int      // calls of Observe
	sensitive          []string // in the last of them
}

var errPowerCut = errors.New("the power has failed")

func newFakeHelm() *fakeHelm {
	return &fakeHelm{
		releases: map[helm.ID]helm.Release{}, running: map[string]string{}, since: map[string]time.Time{},
		stuck: map[string]bool{}, beforeApply: func(context.Context) error { return nil },
	}
}

// takeApplied returns the runs since the last call.
func (f *fakeHelm) takeApplied() (all []string) {
	all, f.applied = f.applied, nil
	return all
}

func (f *fakeHelm) Releases(context.Context) (map[helm.ID]helm.Release, error) {
	return maps.Clone(f.releases), f.outage
}

func (f *fakeHelm) Check(_ context.Context, charts []helm.Chart) error {
	for _, c := range charts {
		if strings.Contains(c.Defaults+c.Values, "invalid") {
			return &helm.ChartError{Chart: c.Name, Message: "a value is required"}
		}
	}
	return nil
}

func (f *fakeHelm) Invalidate(_ context.Context, id helm.ID) error {
	if release, exists := f.releases[id]; exists {
		release.Complete = false
		f.releases[id] = release
	}
	return nil
}

func (f *fakeHelm) Apply(ctx context.Context, c helm.Chart, opts helm.Options) error {
	release, content := f.releases[c.ID], c.Defaults+c.Values
	if release.Cause == "" {
		release.FirstTrial = opts.Trial
	}
	release.Complete, release.LastTrial = false, cmp.Or(opts.Trial, release.LastTrial)
	f.releases[c.ID], f.keptCRDs = release, opts.KeepCRDs
	if err := f.beforeApply(ctx); err != nil {
		return err
	}
	entry := fmt.Sprint(c.Name, " ", content)
	if opts.Restore {
		entry += " without hooks"
	}
	f.applied = append(f.applied, entry)
	for name, other := range f.running {
		if name != c.Name && strings.Contains(other, "webhook") {
			f.hasMetWebhook = true
			return &helm.ChartError{Chart: c.Name, Kind: helm.Pending, Message: "failed calling webhook"}
		}
	}
	if strings.Contains(content, "bad-hook") {
		return &helm.ChartError{Chart: c.Name, Kind: helm.Definite, Message: "job migrate failed"}
	}
	f.stuck[c.Name] = f.stuck[c.Name] || strings.Contains(f.running[c.Name], "stateful-crash")
	f.running[c.Name], f.since[c.Name] = content, time.Now()
	if f.isCutShort {
		f.isCutShort = false
		return errPowerCut
	}
	release.Fingerprint, release.Cause, release.Complete, release.LastTrial = c.Fingerprint(), opts.Cause, true, opts.Trial
	f.releases[c.ID] = release
	return nil
}

func (f *fakeHelm) Repair(_ context.Context, charts []helm.Chart) error {
	for _, c := range charts {
		f.repaired = append(f.repaired, c.Name)
	}
	return nil
}

func (f *fakeHelm) Accept(_ context.Context, c helm.Chart, _ uint64, _ ...uint64) error {
	f.accepted = append(f.accepted, c.Name)
	return nil
}

func (f *fakeHelm) Uninstall(_ context.Context, c helm.Chart) error {
	f.applied = append(f.applied, "uninstall "+c.Name)
	delete(f.releases, c.ID)
	delete(f.running, c.Name)
	delete(f.stuck, c.Name)
	return nil
}

func (f *fakeHelm) Observe(_ context.Context, c helm.Chart) ([]workloads.Object, error) {
	f.observed, f.sensitive = f.observed+1, c.Sensitive
	if f.running[c.Name] == "resource" {
		return []workloads.Object{{Kind: "Cluster", IsUnconfirmed: true}}, nil
	}
	pod, age := workloads.Pod{Node: "n1"}, time.Since(f.since[c.Name])
	switch content := f.running[c.Name]; {
	case f.stuck[c.Name]:
		pod.NotReady, pod.Stuck = "CrashLoopBackOff", true
	case strings.Contains(content, "late-crash"):
		pod = crashing(age, 20*time.Second)
	case strings.Contains(content, "crash"):
		pod = crashing(age, 0)
	case content == "restore" && age < 2*testDeadline:
		pod.NotReady = "its init container is running"
	case age < 10*time.Second:
		pod.NotReady = "it is starting"
	}
	if strings.Contains(f.running[c.Name], "image") {
		pod.Images = []string{c.Name + ":1"}
	}
	object := workload(pod)
	object.Namespace = object.Pods[0].Namespace
	object.Ports = []netprobe.Port{{Number: 80}}
	object.Name, object.Version = c.Name, crc32.ChecksumIEEE([]byte(f.running[c.Name]))
	object.Pods[0].Name, object.Pods[0].UID = c.Name, c.Name+f.running[c.Name]
	return []workloads.Object{object, {Kind: "CronJob", Backup: &workloads.Backup{MaxAge: time.Hour}}}, nil
}

func (f *fakeHelm) IsInstallingAddonCRDs(context.Context) (bool, error) {
	return f.isInstallingAddons, nil
}

func (f *fakeHelm) DeletePod(_ context.Context, pod workloads.Pod) error {
	delete(f.stuck, pod.Name)
	f.outdated = slices.DeleteFunc(f.outdated, func(uid string) bool { return uid == pod.UID })
	return nil
}

func (f *fakeHelm) OutdatedPods(context.Context, string) ([]string, error) {
	return f.outdated, nil
}
