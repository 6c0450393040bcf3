package configuration

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/api/condition/conditiontest"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/trial"
	"github.com/muster-edge/muster/node/controller/assessment"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/controller/restart"
	"github.com/muster-edge/muster/node/health"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

const (
	localText = "#cloud-config\nhostname: box\np2p:\n  network_token: muster1-aex7y2wfq3gbjykjx2xaua3ud4c55y4773fvjsltduxnajxhhdmq4aaaj7qbl3y\n"
	oldText   = localText + "  loglevel: info\n"
	newText   = "#cloud-config\np2p:\n  loglevel: debug\n"
)

// fixture is a machine whose agent can be restarted in virtual time.
type fixture struct {
	*Controller
	t                   *testing.T
	file                string
	site                *site.Snapshot
	documents           map[string]trial.Document // by slot
	runDir              string
	bootedAt            time.Time
	peers               []string // reachable before a trial
	firstStart, k3sDown bool
	restarted           int
	machine             int // the number of reboots
	healthy             assessment.Health
	reconcile           func() // simulates the reconcile stage
	check               error
	nodeOutdated        condition.Condition
	failures            []health.Failure
	superseded          []string
	relays              []string // keys of the connected relays
	router              string   // the family whose router answers
	isRouterOutage      bool
	others              map[string]bool
	assessor            *assessment.ConfigAssessor
}

func newFixture(t *testing.T) *fixture { return newFixtureIn(t, t.TempDir()) }

func newFixtureIn(t *testing.T, runDir string) *fixture {
	b := &fixture{
		t: t, file: filepath.Join(t.TempDir(), "90_custom.yaml"), runDir: runDir, bootedAt: time.Now(),
		documents: map[string]trial.Document{}, others: map[string]bool{"b": true}, peers: []string{"b"},
	}
	require.NoError(t, os.WriteFile(b.file, []byte(oldText), 0o600))
	b.site = &site.Snapshot{Self: "a", State: roles.State{Roles: map[roles.NodeID]roles.Role{
		"a": roles.Worker, "b": roles.Master,
	}}}
	b.start()
	return b
}

// start simulates an agent start.
func (b *fixture) start() {
	dir := filepath.Dir(b.file)
	store := trial.New(filepath.Join(dir, "kept"), b.runDir, func() (time.Duration, error) {
		return time.Since(b.bootedAt) + time.Second, nil
	})
	b.Controller = &Controller{
		Env: controllertest.Env(nil), Store: store, Secrets: machine{b}, Node: machine{b}, Stages: machine{b},
		Reader: &trial.Planner{Node: controllertest.ConfigDir(dir), Store: store},
	}
	require.NoError(b.t, b.Store.RecordStart(trial.StartedByAgent))
	present, err := b.Reader.Load(b.t.Context(), nil)
	require.NoError(b.t, err)
	b.Reader.Current = present
	b.assessor = &assessment.ConfigAssessor{
		Env: controllertest.Env(nil), Store: b.Store, Node: machine{b}, Host: machine{b},
		Check: &assessment.HealthCheck{Stage: machine{b}},
	}
}

// machine is the fixture as the controller and the assessor see it.
type machine struct{ *fixture }

func (m machine) Observe(context.Context) assessment.Observation {
	if m.healthy != assessment.Healthy {
		return assessment.Observation{StateError: unreadableState}
	}
	return assessment.Observation{
		Member: true, NodeReady: true, NodeOutdated: m.nodeOutdated, Failures: m.failures, IsRouterOutage: m.isRouterOutage,
	}
}

var errNoRouter = errors.New("the gateway does not answer")

func (m machine) CheckRouter(_ context.Context, before string) error {
	if before != "" && before != m.router {
		return errNoRouter
	}
	return nil
}
func (m machine) FindRouter(context.Context) string    { return m.router }
func (m machine) PeerReachability() map[string]bool    { return m.others }
func (m machine) RecentRelays() []string               { return m.relays }
func (m machine) PassingChecks() []string              { return []string{string(api.CheckLedger)} }
func (m machine) ProbeDNS(context.Context) bool        { return true }
func (m machine) Check(context.Context) error          { return m.check }
func (m machine) RestartAgent(context.Context) error   { m.restarted++; return nil }
func (m machine) Reboot(context.Context) error         { m.restarted++; m.machine++; return nil }
func (m machine) ReconcileStage(context.Context) error { m.reconcile(); return nil }
func (m machine) IsFirstK3sStart() bool                { return m.firstStart }
func (m machine) Superseded(*config.Config) []string   { return m.superseded }
func (m machine) IsK3sDown() bool                      { return m.k3sDown }
func (m machine) ReachablePeers() []string             { return m.peers }

func (m machine) ReachesRelay(keys []string) bool {
	return slices.ContainsFunc(m.relays, func(key string) bool { return slices.Contains(keys, key) })
}

func (m machine) Configuration(_ decisions.View, slot string, _ bool) (trial.Document, error) {
	return m.documents[slot], nil
}

var unreadableState = condition.LedgerRecordUnreadable.New("error", "unknown record")

// decide sets a new target configuration for the site.
func (b *fixture) decide(number uint64, text string) {
	b.documents["a"] = trial.Document{Text: []byte(text)}
	b.site.Configuration = roles.Configuration{
		Target: "a", Slots: map[string]roles.Revision{"a": {Number: number, Digest: trial.Digest([]byte(text))}},
	}
	b.documents["b"] = trial.Document{Text: []byte(liveText)}
	b.site.Configuration.Slots["b"] = roles.Revision{}
}

func (b *fixture) step() condition.List {
	result, err := b.Reconcile(b.t.Context(), b.site)
	require.NoError(b.t, err)
	return result.Conditions
}

// runLeases does what the restart controller does under the lease that the node requests.
func (b *fixture) runLeases() {
	lease := rollout.Lease{Fence: 1, Subject: b.Request().Subject}
	require.Equal(b.t, rollout.KindConfiguration, lease.Kind)
	wait, err := b.Prepare(b.t.Context(), b.site, lease)
	require.NoError(b.t, err)
	require.Zero(b.t, wait)
	scope, err := b.Apply(b.t.Context(), b.site, lease)
	require.NoError(b.t, err)
	require.Equal(b.t, restart.ScopeAgent, scope)
	b.restarted++
}

func (b *fixture) text() string {
	text, err := os.ReadFile(b.file)
	require.NoError(b.t, err)
	return string(text)
}

func (b *fixture) facts() rollout.ConfigurationStatus {
	var f site.Facts
	b.ReportFacts(&f)
	return f.Configuration
}

// assess runs the assessor until the trial ends, a restart is requested or the duration most has elapsed. It returns
// the elapsed time.
func (b *fixture) assess(most time.Duration) time.Duration {
	start, restarted := time.Now(), b.restarted
	for b.Store.OnTrial() && time.Since(start) < most && b.restarted == restarted {
		_, err := b.assessor.Reconcile(b.t.Context(), nil)
		require.NoError(b.t, err)
		time.Sleep(time.Second)
	}
	return time.Since(start).Truncate(time.Second)
}

func TestConfiguration_AppliesSiteRevisionUnderLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		require.Empty(t, b.step())
		b.decide(1, newText)
		conditiontest.MatchAll(t, condition.List{condition.TypeRolloutProgressing.Pending("needs a restart")}, b.step())
		require.Equal(t, "agent", b.facts().RestartScope)
		require.Equal(t, oldText, b.text())
		b.runLeases()
		require.Equal(t, newText, b.text())
		require.Equal(t, 1, b.restarted)
		own, err := os.ReadFile(filepath.Join(filepath.Dir(b.file), trial.MachineFile))
		require.NoError(t, err)
		require.Equal(t, localText, string(own), "it stays the machine's")

		b.start()
		require.Equal(t, "box", b.Reader.Current.Hostname)
		b.step()
		require.Equal(t, b.site.Configuration.TargetRevision().ID(), b.facts().Pending)
		require.False(t, b.Settled(), "others wait")
		require.Less(t, b.assess(time.Hour), 25*time.Second)
		require.Empty(t, b.step())
		require.True(t, b.Settled())
		require.Equal(t, rollout.ConfigurationStatus{ID: b.site.Configuration.TargetRevision().ID()}, b.facts())
		require.Equal(t, 1, b.restarted)
	})
}

func TestConfiguration_RollsBackIfNodeIsUnhealthy(t *testing.T) {
	for _, c := range []struct {
		name string
		do   func(*fixture)
		why  condition.Condition
	}{
		{"node is unhealthy", func(b *fixture) { b.healthy = assessment.Unhealthy }, unreadableState},
		{"nobody hears it", func(b *fixture) { b.others = nil }, condition.ConfigLostAllMasters.New()},
		{"the lost network also fails a check", func(b *fixture) {
			b.others = nil
			b.failures = []health.Failure{{Check: api.CheckLedger, Cause: condition.LedgerNotConfirmed.New("error", "no quorum")}}
		}, condition.ConfigLostAllMasters.New()},
		{"no packet arrives", func(b *fixture) { b.others["b"] = false }, condition.ConfigLostMaster.New("master", "b")},
		{
			"the Node lacks a taint", func(b *fixture) { b.nodeOutdated = condition.TypeNodeStarting.Pending("taints") },
			condition.TypeNodeStarting.Pending("taints"),
		},
		{
			"a person's check fails", func(b *fixture) { b.check = errors.New("the till is shut") },
			condition.CustomCheckFailed.New("error", "the till is shut"),
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newFixture(t)
				b.decide(1, newText)
				b.step()
				b.runLeases()
				b.start()
				c.do(b)
				require.LessOrEqual(t, b.assess(time.Hour), agentDeadline+time.Minute)
				require.Equal(t, 2, b.restarted)
				require.Equal(t, oldText, b.text())
				b.start()
				require.Empty(t, b.step())
				require.True(t, b.Settled())
				msg := b.facts()
				require.Equal(t, b.site.Configuration.TargetRevision().ID(), msg.Rejected)
				conditiontest.Match(t, c.why, msg.RejectReason)
				require.Empty(t, b.Request(), "it does not try the same again")
				b.decide(2, newText)
				b.step()
				require.NotEmpty(t, b.Request(), "but when somebody gives it again")
			})
		})
	}
}

func TestConfigurationTrial_WorkerCannotForceRollback(t *testing.T) {
	type paths = map[string]bool
	onlyMaster := map[roles.NodeID]roles.Role{"a": roles.Master}
	worker := map[roles.NodeID]roles.Role{"a": roles.Worker, "b": roles.Master}
	oneOfMasters := map[roles.NodeID]roles.Role{"a": roles.MasterHA, "b": roles.MasterInit}
	for name, c := range map[string]struct {
		roles    map[roles.NodeID]roles.Role
		after    paths // paths to the live members; "b" is honest
		rollback bool
	}{
		"worker, attacker drops packets":      {worker, paths{"b": true, "x0": false}, false},
		"master, attacker drops packets":      {oneOfMasters, paths{"b": true, "x0": false}, false},
		"only master, attacker drops packets": {onlyMaster, paths{"b": true, "x0": false}, false},
		"only master, attacker leaves":        {onlyMaster, paths{"b": true}, false},
		"worker without a path to the master": {worker, paths{"b": false, "x0": true}, true},
		"worker that hears only workers":      {worker, paths{"x0": true}, true},
		"only master without a path":          {onlyMaster, paths{"b": false, "x0": false}, true},
		"only master that hears no node":      {onlyMaster, nil, true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newFixture(t)
				b.site.State.Roles = c.roles
				for i := range 100 {
					b.peers = append(b.peers, fmt.Sprint("x", i))
				}
				b.decide(1, newText)
				b.step()
				b.runLeases()
				b.start()
				b.others = c.after
				b.assess(time.Hour)
				require.Equal(t, c.rollback, b.text() == oldText)
			})
		})
	}
}

// Otherwise a timer would run the untested reconcile stage on all machines within the hour.
func TestConfiguration_RunsChangedReconcileStageDuringTrial(t *testing.T) {
	for _, bad := range []bool{false, true} {
		t.Run(fmt.Sprint("bad ", bad), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newFixture(t)
				b.decide(1, newText+"stages: {reconcile: [{commands: [sync-clock]}]}\n")
				b.step()
				b.runLeases()
				b.start()
				runs := 0
				b.reconcile = func() {
					if runs++; bad {
						b.others["b"] = false
					}
				}
				require.Less(t, b.assess(time.Hour), startDeadline+time.Minute)
				require.Equal(t, 1, runs)
				if !bad {
					require.Zero(t, b.machine)
					require.Contains(t, b.text(), "sync-clock")
					return
				}
				require.Equal(t, 1, b.machine, "the agent's restart takes nothing back that the stage did")
				require.Equal(t, oldText, b.text())
			})
		})
	}
}

func TestConfiguration_AppliesLiveChangeWithoutLease(t *testing.T) {
	b := newFixture(t)
	text := "#cloud-config\np2p:\n  loglevel: info # as ever\n"
	b.decide(1, text)
	b.step()
	require.Equal(t, text, b.text())
	require.Zero(t, b.restarted)
	b.step()
	require.Equal(t, b.site.Configuration.TargetRevision().ID(), b.facts().ID)
}

func TestConfiguration_RejectsInvalidRevisionBeforeLease(t *testing.T) {
	b := newFixture(t)
	b.decide(1, strings.Replace(newText, "loglevel", "loglevle", 1))
	require.Empty(t, b.step())
	b.step()
	require.Contains(t, b.facts().RejectReason.Args["error"], "loglevel", "the nearest key")
	require.Empty(t, b.Request())
	require.Equal(t, oldText, b.text())
}

// apply takes the node through the trial of a new revision, whatever its outcome.
func (b *fixture) apply(number uint64, text string) {
	b.decide(number, text)
	b.step()
	b.runLeases()
	b.start()
	b.assess(time.Hour)
	b.start()
}

func TestConfiguration_KeepsEditUntilNextRevisionPasses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		b.apply(1, newText)
		repaired := newText + "  role: master\n  lan: eth1\n"
		require.NoError(t, os.WriteFile(b.file, []byte(repaired), 0o600))
		b.start()
		require.Equal(t, condition.ConfigEdited.New().List(), b.step())
		require.Zero(t, b.Request())

		b.others["b"] = false // the node is cut off without the repair
		b.apply(2, newText)
		require.Equal(t, condition.ConfigEdited.New().List(), b.step())
		require.Equal(t, repaired, b.text())

		b.others["b"] = true
		b.apply(3, newText)
		require.Equal(t, condition.ConfigKeysDropped.New("keys", "p2p.lan").List(), b.step())
		require.Equal(t, newText, b.text())
		require.Equal(t, "master", b.Reader.Current.P2P.Role)
	})
}

func TestConfiguration_ReportsWhatOnlyInstalledFileHad(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		own := withSecret("for-masters") + "k3s-agent: {args: [--node-label=gpu=true]}\n"
		require.NoError(t, os.WriteFile(b.file, []byte(own), 0o600))
		b.start()
		b.apply(1, newText)
		require.Equal(t, condition.ConfigKeysDropped.New("keys", "k3s-agent.args").List(), b.step())
		b.apply(2, liveText)
		require.Empty(t, b.step())
	})
}

func TestConfiguration_RereadsManuallyEditedFile(t *testing.T) {
	b := newFixture(t)
	_, before, err := b.Reader.SiteConfig()
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(b.file, []byte(newText), 0o600))
	_, after, err := b.Reader.SiteConfig()
	require.NoError(t, err)
	require.NotEqual(t, string(before), string(after))
}

// On a package installation, a changed write_files entry was "applied" and nothing was written (kairos#3738).
func TestConfiguration_ReportsWhatPackageInstallationIgnores(t *testing.T) {
	for text, want := range map[string]condition.Condition{
		"write_files: [{path: /etc/rancher/k3s/registries.yaml, content: '{}'}]": condition.ConfigNeedsOSImage.New(
			"keys", "write_files"),
		"users: [{name: a}]\nssh_pwauth: false\nstages: {boot: [{name: a}], mine: [{name: a}]}": condition.ConfigNeedsOSImage.New(
			"keys", "users, ssh_pwauth, stages.boot"),
		"stages: {kairos-agent.bootstrap: [{name: a}]}": condition.ConfigAwaitsReboot.New(
			"keys", "stages.kairos-agent.bootstrap"),
		"mine: a": {},
	} {
		b := newFixture(t)
		b.Reader.HostOS = true
		b.decide(1, liveText+text)
		b.step()
		b.step()
		require.Equal(t, rollout.ConfigurationStatus{ID: b.site.Configuration.TargetRevision().ID(), Unapplied: want}, b.facts())
		b.decide(2, liveText)
		b.step()
		b.step()
		require.Zero(t, b.facts().Unapplied)
	}
}

func TestConfiguration_AwaitsRebootAfterAgentRestart(t *testing.T) {
	b := newFixture(t)
	b.Reader.HostOS, b.superseded = true, []string{"kairos-agent.bootstrap"}
	b.step()
	require.Equal(t, condition.ConfigAwaitsReboot.New("keys", "stages.kairos-agent.bootstrap"), b.facts().Unapplied)
}

// liveText is oldText without the machine's keys.
const liveText = "#cloud-config\np2p:\n  loglevel: info\n"

// fakeFiles counts the updates of K3s's files.
type fakeFiles struct {
	syncs    int
	outdated []string
	next     *config.Config
}

func (f *fakeFiles) AdvanceKeys(_ context.Context, next *config.Config) error {
	f.next = next
	return nil
}

func (f *fakeFiles) Sync(context.Context) (bool, error) { f.syncs++; return false, nil }
func (f *fakeFiles) Outdated() ([]string, error)        { return f.outdated, nil }

func TestConfiguration_AppliesUserWithoutRestart(t *testing.T) {
	b, files := newFixture(t), &fakeFiles{}
	b.Files = files
	b.decide(1, liveText+"users: [{name: ops}]")
	require.Empty(t, b.step())
	require.Empty(t, b.step())
	require.Equal(t, 1, files.syncs)
	require.Equal(t, rollout.ConfigurationStatus{ID: b.site.Configuration.TargetRevision().ID()}, b.facts())

	plan, err := b.Reader.Plan(t.Context(), trial.Document{Text: []byte(liveText)}, true)
	require.NoError(t, err)
	require.NotEmpty(t, plan.Changes, "the next plan starts from the applied configuration")

	files.outdated = []string{"user ops"}
	b.decide(2, liveText)
	b.step()
	require.Equal(t, []condition.Code{condition.ConfigFilesOutdated}, b.step().Codes())
	require.Equal(t, condition.ConfigFilesOutdated, b.facts().Unapplied.Code)
}

func TestConfiguration_RollsBackIfRelaysAreLost(t *testing.T) {
	for name, c := range map[string]struct {
		text          string
		before, after []string
		kept          bool
	}{
		"the proxy breaks, or the key is omitted": {text: newText, before: []string{"r1"}},
		"only a new relay is reached":             {text: newText, before: []string{"r1"}, after: []string{"r2"}},
		"one of two is reached":                   {text: newText, before: []string{"r1", "r2"}, after: []string{"r2"}, kept: true},
		"none was reached before":                 {text: newText, kept: true},
		"the removal is confirmed":                {text: strings.Replace(newText, "p2p:\n", "p2p:\n  relays: []\n", 1), before: []string{"r1"}, kept: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newFixture(t)
				b.relays = c.before
				b.decide(1, c.text)
				b.step()
				b.runLeases()
				b.start()
				b.relays = c.after
				b.assess(time.Hour)
				require.Equal(t, c.kept, b.text() == c.text)
				if !c.kept {
					b.start()
					b.step()
					require.Equal(t, condition.ConfigLostRelays.New(), b.facts().RejectReason)
				}
			})
		})
	}
}

func TestConfiguration_RollsBackIfRouterIsLost(t *testing.T) {
	for name, c := range map[string]struct {
		before, after string
		kept          bool
	}{
		"a typo in the gateway":     {before: "IPv4"},
		"the router answers":        {before: "IPv4", after: "IPv4", kept: true},
		"no router answered before": {kept: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newFixture(t)
				b.router = c.before
				b.decide(1, newText)
				b.step()
				b.runLeases()
				b.start()
				b.router = c.after
				b.assess(time.Hour)
				require.Equal(t, c.kept, b.text() == newText)
				if !c.kept {
					b.start()
					b.step()
					require.Equal(t, condition.RouterLost.New("error", errNoRouter), b.facts().RejectReason)
				}
			})
		})
	}
}

func TestConfiguration_WaitsForRouterThatOtherNodesHaveLost(t *testing.T) {
	for _, returns := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			b := newFixture(t)
			b.router = "IPv4"
			b.relays = []string{"r1"}
			b.decide(1, newText)
			b.step()
			b.runLeases()
			b.start()
			hasVerdict := func() bool {
				state, err := b.Store.Read()
				require.NoError(t, err)
				return state.Trial == nil || state.Trial.IsRollingBack()
			}
			b.router = ""
			b.relays = nil
			b.isRouterOutage = true
			b.assess(time.Hour)
			require.False(t, hasVerdict())

			b.isRouterOutage = false
			b.assess(agentDeadline / 2)
			require.False(t, hasVerdict(), "the outage has not used up the deadline")
			if returns {
				b.router = "IPv4"
				b.relays = []string{"r1"}
			}
			b.assess(time.Hour)
			require.True(t, hasVerdict())
			require.Equal(t, returns, b.text() == newText)
		})
	}
}

func TestConfiguration_AdvancesSSHKeysUntilARevisionIsApplied(t *testing.T) {
	b, files := newFixture(t), &fakeFiles{}
	b.Files = files
	b.decide(1, liveText+"runcmd: [date]")
	require.True(t, conditiontest.Has(b.step(), condition.TypeRolloutProgressing.Pending("needs a restart")))
	require.NotNil(t, files.next)
	require.NoError(t, b.Store.Reject(trial.Version{Revision: b.site.Configuration.TargetRevision().ID()}, unreadableState))
	b.step()
	require.NotNil(t, files.next)
	b.decide(2, liveText)
	b.step()
	b.step()
	require.Nil(t, files.next)
}

// failByWorkload marks the target as the cause of a broken workload. The previous revision has oldText.
func (b *fixture) failByWorkload() (previous roles.Revision) {
	previous = roles.Revision{Number: 1, Digest: trial.Digest([]byte(oldText))}
	b.documents["b"] = trial.Document{Text: []byte(oldText)}
	b.site.Configuration.Slots["b"], b.site.Configuration.LastGood = previous, "b"
	subject := rollout.Configuration(b.site.Configuration.TargetRevision().ID())
	b.site.RolloutState.Regression.Failure = rollout.Failure{Subject: subject, Node: "b"}
	return previous
}

func TestConfiguration_RevertsRevisionThatBrokeAWorkload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, files := newFixture(t), &fakeFiles{}
		b.decide(2, newText)
		b.step()
		b.runLeases()
		b.start()
		b.assess(time.Hour)
		b.Files = files
		failed := b.Reader.Applied()

		previous := b.failByWorkload()
		b.step()
		require.Equal(t, rollout.Configuration(previous.ID()), b.Request().Subject)
		require.Same(t, failed, files.next, "its SSH keys stay in effect")
		b.runLeases()
		b.start()
		b.assess(time.Hour)
		require.Empty(t, b.step())
		require.Equal(t, previous.ID(), b.facts().ID)
		require.Zero(t, b.Request(), "it does not try the target again")
	})
}

func TestConfiguration_NewNodeGetsLastGoodRevisionAfterAWorkloadBroke(t *testing.T) {
	b := newFixture(t)
	b.firstStart = true
	b.decide(2, newText)
	previous := b.failByWorkload()
	b.step()
	b.step()
	require.Equal(t, previous.ID(), b.facts().ID)
	require.Zero(t, b.K3sBlockedReason(b.site))
}
