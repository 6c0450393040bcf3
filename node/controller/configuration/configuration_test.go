package configuration

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/config"
	"github.com/muster-edge/muster/internal/config/trial"
	"github.com/muster-edge/muster/node/controller/assessment"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

const (
	ownText = "#cloud-config\nhostname: box\np2p:\n  network_token: muster1-aex7y2wfq3gbjykjx2xaua3ud4c55y4773fvjsltduxnajxhhdmq4aaaj7qbl3y\n"
	oldText = ownText + "  loglevel: info\n"
	newText = "#cloud-config\np2p:\n  loglevel: debug\n"
)

// configured is a machine whose agent restarts in a test's own time.
type configured struct {
	*Configuration
	t         *testing.T
	file      string
	site      *site.Snapshot
	given     map[string]trial.Document // by slot
	turn      rollout.Lease
	restarted int
	machine   int // how often the whole machine was restarted
	well      assessment.Condition
	reconcile func() // what stage reconcile does
	check     error
	others    map[string]bool
	events    []string
	judge     *assessment.Probation
}

func newConfigured(t *testing.T) *configured {
	dir := t.TempDir()
	b := &configured{
		t: t, file: filepath.Join(dir, "90_custom.yaml"), given: map[string]trial.Document{}, others: map[string]bool{"b": true},
	}
	require.NoError(t, os.WriteFile(b.file, []byte(oldText), 0o600))
	begun := time.Now()
	keeper := trial.New(filepath.Join(dir, "kept"), filepath.Join(dir, "run"), func() (time.Duration, error) {
		return time.Since(begun) + time.Second, nil
	})
	load := func(ctx context.Context, instead map[string][]byte) (*config.Config, error) {
		c, _, err := config.Load(ctx, config.Sources{Dirs: []string{dir}, Overlay: instead})
		return c, err
	}
	b.Configuration = &Configuration{
		Keeper: keeper, Fresh: func() bool { return false }, Down: func() bool { return false }, Resolves: func(context.Context) bool { return true },
		Reached:      func() []string { return []string{"b"} },
		Open:         func(_ *site.Snapshot, slot string) (trial.Document, error) { return b.given[slot], nil },
		Turns:        b,
		RestartAgent: func(context.Context) error { b.restarted++; return nil },
		Event:        func(_, what, _ string) { b.events = append(b.events, what) }, Changed: func() {},
		Log: slog.New(slog.DiscardHandler),
		Reader: &trial.Planner{
			Store: keeper, Load: load, Verify: func(trial.Document) error { return nil },
			Preflight: func(context.Context, *config.Config, bool) string { return "" },
		},
	}
	b.site = &site.Snapshot{Self: "a", State: roles.State{Roles: map[roles.NodeID]roles.Role{
		"a": roles.Worker, "b": roles.Master,
	}}}
	b.start()
	return b
}

// start is what an agent does first.
func (b *configured) start() {
	require.NoError(b.t, b.Keeper.RecordStart(trial.StartedByAgent))
	present, err := b.Reader.Load(b.t.Context(), nil)
	require.NoError(b.t, err)
	b.Reader.Current = present
	b.judge = &assessment.Probation{
		Keeper: b.Keeper, Others: func() map[string]bool { return b.others },
		Observe: func(context.Context) assessment.Observation {
			if b.well == assessment.Well {
				return assessment.Observation{Member: true}
			}
			return assessment.Observation{StateProblem: "it has none"}
		},
		Check: &assessment.Check{Run: func(context.Context) error { return b.check }}, RestartAgent: b.RestartAgent,
		Restart:   func(context.Context) error { b.restarted++; b.machine++; return nil },
		Reconcile: func(context.Context) error { b.reconcile(); return nil },
		Event:     b.Event, Changed: b.Changed, Log: b.Log,
	}
}

// decide gives the site another configuration.
func (b *configured) decide(number uint64, text string) {
	b.given["a"] = trial.Document{Text: []byte(text)}
	b.site.Configuration = roles.Configuration{
		Target: "a", Slots: map[string]roles.Revision{"a": {Number: number, Digest: trial.Digest([]byte(text))}},
	}
}

func (b *configured) look() []string {
	b.site.RolloutState = rollout.State{}
	if b.turn.Fence > 0 {
		b.site.RolloutState.Leases = map[string]rollout.Lease{"a": b.turn}
	}
	waiting, err := b.Run(b.t.Context(), b.site)
	require.NoError(b.t, err)
	return waiting
}

// turns gives the machine what it asks for.
func (b *configured) turns() {
	wish := b.Configuration.Wish()
	require.Equal(b.t, rollout.KindConfiguration, wish.Kind)
	b.turn = rollout.Lease{Fence: b.turn.Fence + 1, Kind: wish.Kind, Image: rollout.Image{Digest: wish.Image}}
	b.look()
}

func (b *configured) text() string {
	text, err := os.ReadFile(b.file)
	require.NoError(b.t, err)
	return string(text)
}

func (b *configured) facts() site.ConfigurationFacts {
	var f site.Facts
	b.Tell(&f)
	return f.Configuration
}

// judged has the judge look until it has nothing more to say.
func (b *configured) judged(most time.Duration) time.Duration {
	begun, restarted := time.Now(), b.restarted
	for b.Keeper.OnTrial() && time.Since(begun) < most && b.restarted == restarted {
		_, err := b.judge.Run(b.t.Context())
		require.NoError(b.t, err)
		time.Sleep(time.Second)
	}
	return time.Since(begun).Truncate(time.Second)
}

func (b *configured) Why(*site.Snapshot) string { return "another machine is first" }
func (b *configured) AsksForK3s() bool          { return false }

func (b *configured) Begin(_ context.Context, _ *site.Snapshot, turn rollout.Lease) (bool, error) {
	b.turn.Started = true
	return turn.Fence == b.turn.Fence, nil
}

func TestAMachineTakesTheConfigurationOfItsSiteInItsTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newConfigured(t)
		require.Empty(t, b.look())
		b.decide(1, newText)
		require.Equal(t, []string{"this node takes configuration 1 of its site in its turn: another machine is first"}, b.look())
		require.Equal(t, "agent", b.facts().RestartScope)
		require.Equal(t, oldText, b.text())
		b.turns()
		require.Equal(t, newText, b.text())
		require.Equal(t, 1, b.restarted)
		own, err := os.ReadFile(filepath.Join(filepath.Dir(b.file), trial.MachineFile))
		require.NoError(t, err)
		require.Equal(t, ownText, string(own), "it stays the machine's")

		b.start()
		require.Equal(t, "box", b.Reader.Current.Hostname)
		b.look()
		require.Equal(t, b.site.Configuration.TargetRevision().ID(), b.facts().Pending)
		require.False(t, b.Keeper.HasCompleted(1), "others wait")
		require.Less(t, b.judged(time.Hour), 25*time.Second)
		require.True(t, b.Keeper.HasCompleted(1))
		b.turn = rollout.Lease{}
		require.Empty(t, b.look())
		require.Equal(t, site.ConfigurationFacts{ID: b.site.Configuration.TargetRevision().ID()}, b.facts())
		require.Equal(t, 1, b.restarted)
	})
}

func TestAMachineGoesBackFromAConfigurationWithWhichItIsNotWell(t *testing.T) {
	for _, c := range []struct {
		name string
		do   func(*configured)
		why  string
	}{
		{"it is ill", func(b *configured) { b.well = assessment.Ill }, "this node's state cannot be read: it has none"},
		{"nobody hears it", func(b *configured) { b.others = nil }, "no master was heard"},
		{"no packet arrives", func(b *configured) { b.others["b"] = false }, "packets no longer reach b"},
		{"a person's check fails", func(b *configured) { b.check = errors.New("the till is shut") }, "the node is healthy, and its own check fails: the till is shut"},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newConfigured(t)
				b.decide(1, newText)
				b.look()
				b.turns()
				b.start()
				c.do(b)
				require.LessOrEqual(t, b.judged(time.Hour), agentDeadline+time.Minute)
				require.Equal(t, 2, b.restarted)
				require.Equal(t, oldText, b.text())
				b.start()
				require.Empty(t, b.look())
				require.True(t, b.Keeper.HasCompleted(1))
				said := b.facts()
				require.Equal(t, b.site.Configuration.TargetRevision().ID(), said.Rejected)
				require.Equal(t, c.why, said.RejectReason)
				require.Empty(t, b.Configuration.Wish(), "it does not try the same again")
				b.decide(2, newText)
				b.look()
				require.NotEmpty(t, b.Configuration.Wish(), "but when somebody gives it again")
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
		after    paths // of the members that gossip sees; "b" is honest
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
				b := newConfigured(t)
				b.site.State.Roles = c.roles
				b.Reached = func() (all []string) {
					for i := range 100 {
						all = append(all, fmt.Sprint("x", i))
					}
					return append(all, "b")
				}
				b.decide(1, newText)
				b.look()
				time.Sleep(workersAsk)
				b.look()
				b.turns()
				b.start()
				b.others = c.after
				b.judged(time.Hour)
				require.Equal(t, c.rollback, b.text() == oldText)
			})
		})
	}
}

// A timer runs stage reconcile within the hour, on all machines.
func TestAnotherStageReconcileRunsWhileItsConfigurationIsTried(t *testing.T) {
	for _, bad := range []bool{false, true} {
		t.Run(fmt.Sprint("bad ", bad), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newConfigured(t)
				b.decide(1, newText+"stages: {reconcile: [{commands: [sync-clock]}]}\n")
				b.look()
				b.turns()
				b.start()
				runs := 0
				b.reconcile = func() {
					if runs++; bad {
						b.others["b"] = false
					}
				}
				require.Less(t, b.judged(time.Hour), startDeadline+time.Minute)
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

func TestAMachineTakesWhatNothingReadsWithoutATurn(t *testing.T) {
	b := newConfigured(t)
	text := "#cloud-config\np2p:\n  loglevel: info # as ever\n"
	b.decide(1, text)
	b.look()
	require.Equal(t, text, b.text())
	require.Zero(t, b.restarted)
	b.look()
	require.Equal(t, b.site.Configuration.TargetRevision().ID(), b.facts().ID)
}

func TestAMachineRefusesWhatCannotWorkOnItBeforeItsTurn(t *testing.T) {
	b := newConfigured(t)
	b.decide(1, strings.Replace(newText, "loglevel", "loglevle", 1))
	require.Empty(t, b.look())
	b.look()
	require.Contains(t, b.facts().RejectReason, "loglevel", "the nearest key")
	require.Empty(t, b.Configuration.Wish())
	require.Equal(t, oldText, b.text())
}

// A person makes one machine a master without a shell on it, and has it go on with its site.
func TestARoleThatOneMachineWasGivenStaysWhenItFollowsItsSiteAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newConfigured(t)
		take := func() {
			b.look()
			b.turns()
			b.start()
			b.judged(time.Hour)
			b.turn = rollout.Lease{}
			b.look()
		}
		b.decide(1, newText)
		take()
		require.NoError(t, b.Keeper.SetPending(trial.Document{Text: []byte(newText + "  role: master\n"), NodeOnly: true}))
		take()
		require.Equal(t, "master", b.Reader.Current.P2P.Role)
		require.Equal(t, "box", b.Reader.Current.Hostname)
		require.True(t, b.facts().Local)

		restarted := b.restarted
		require.NoError(t, b.Keeper.FollowSite())
		b.look()
		b.look()
		require.Equal(t, newText, b.text())
		require.Equal(t, b.site.Configuration.TargetRevision().ID(), b.facts().ID)
		require.Equal(t, restarted, b.restarted)
		b.start()
		require.Equal(t, "master", b.Reader.Current.P2P.Role)
	})
}

func TestAMachineKeepsWhatAPersonWroteThere(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newConfigured(t)
		require.NoError(t, b.Keeper.SetPending(trial.Document{Text: []byte(newText)}))
		b.look()
		b.turns()
		b.start()
		b.judged(time.Hour)
		b.turn = rollout.Lease{}
		b.decide(1, "#cloud-config\np2p:\n  loglevel: warn\n")
		require.Empty(t, b.look())
		require.True(t, b.facts().Local)
		require.Empty(t, b.Configuration.Wish())
		require.NoError(t, b.Keeper.FollowSite())
		b.look()
		require.NotEmpty(t, b.Configuration.Wish())
	})
}

func TestAFileThatIsEditedByHandIsReadAnew(t *testing.T) {
	b := newConfigured(t)
	_, before, err := b.Reader.SiteConfig()
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(b.file, []byte(newText), 0o600))
	_, after, err := b.Reader.SiteConfig()
	require.NoError(t, err)
	require.NotEqual(t, string(before), string(after))
}
