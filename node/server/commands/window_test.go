package commands

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/config/trial"
	"github.com/muster-edge/muster/k3s/skew"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/controller/coordinator"
	"github.com/muster-edge/muster/node/controller/imagesource"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/controller/settings"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// shop is a site of one box with the real commands, planner and coordinator's controllers. It begins at noon.
type shop struct {
	*Commands
	*controllertest.SingleNodeSite

	t           *testing.T
	controllers []controller.Reconciler
	images      registry
	facts       site.Facts
	// started lists the interruptions since the last call of requireStarted.
	started []string
}

const shopText = "#cloud-config\n# The shop closes at midnight.\nupgrade.window: 02:00-05:00\n"

func shopBundle(version, system string) rollout.Image {
	digest := "sha256:" + version
	return rollout.Image{
		Digest: digest, Version: version, Source: "oci:shop@" + digest, OSVersion: system, Platforms: map[string]string{"": system},
		Application: rollout.Application{Digest: digest + "a", Version: version, Bundle: digest},
	}
}

func inNewShop(t *testing.T, test func(*shop)) {
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(12 * time.Hour)
		dir := t.TempDir()
		require.NoError(t, os.WriteFile(filepath.Join(dir, "90_custom.yaml"), []byte(shopText+"p2p.network_token: x\n"), 0o600))
		box := controllertest.NewSingleNodeSite(t)
		s := &shop{t: t, SingleNodeSite: box, images: registry{
			"shop:v1": shopBundle("v1", "os1"), "shop:v2": shopBundle("v2", "os2"), "os:v2": {Digest: "os2", Version: "os2"},
		}}
		env := controllertest.Env(box.Ledger)
		store := trial.New(filepath.Join(dir, "kept"), filepath.Join(dir, "run"), func() (time.Duration, error) { return 1, nil })
		s.Commands = &Commands{
			Ledger: fakeLedger{proposed: box.Ledger}, Watch: box.Watch, Secrets: &member.Secrets{Env: env, Identity: box.Identity},
			Agent: new(controllertest.Agent), ConfigReader: &trial.Planner{Node: controllertest.ConfigDir(dir), Store: store},
			Images: s.images,
			FetchImage: func(ctx context.Context, source string, _ int64) (rollout.Image, error) {
				return s.images.Resolve(ctx, source)
			},
		}
		var err error
		s.ConfigReader.Current, err = s.ConfigReader.Load(t.Context(), nil)
		require.NoError(t, err)
		epoch := sitetest.Record(t, roles.KeyEpoch, 0, roles.Epoch{N: 1, Init: box.Self, CAHash: "ca", Formed: true})
		_, err = box.Ledger.Propose(t.Context(), decisions.Txn{}.Set(epoch.Key, epoch.Value))
		require.NoError(t, err)
		s.controllers = []controller.Reconciler{
			&settings.Controller{Env: env, Config: s.ConfigReader.Current, KeysFile: filepath.Join(dir, "keys")},
			&imagesource.ReleaseStarter{Env: env, Rollouts: s}, controller.Func(coordinator.PromoteConfiguration, env),
		}
		s.facts = site.Facts{Hostname: "box", Ready: true, Image: "os1", Slot: "active", Verdict: api.VerdictGood}
		s.run()
		test(s)
	})
}

// inOpenShop is like inNewShop, for a shop that sells with v1.
func inOpenShop(t *testing.T, test func(*shop)) {
	inNewShop(t, func(s *shop) {
		s.apply(false, till("v1", "old"))
		s.requireStarted("v1 with old")
		test(s)
	})
}

func till(version, key string) string {
	return fmt.Sprintf("upgrade.release: shop:%s\napplications.values: {till: {key: %s}}\n", version, key)
}

// apply returns the preview of the interruptions, without the line that explains --now.
func (s *shop) apply(now bool, text string) []string {
	s.t.Helper()
	req := api.ConfigurationRequest{Action: api.ConfigurationApply, Text: shopText + text, Now: now, DryRun: true}
	preview, err := s.ChangeConfiguration(s.t.Context(), req)
	require.NoError(s.t, err)
	req.DryRun = false
	_, err = s.ChangeConfiguration(s.t.Context(), req)
	require.NoError(s.t, err)
	if len(preview.Interruptions) > 0 {
		require.NotContains(s.t, fmt.Sprint(preview.Effects()), "no restart needed")
	}
	return preview.Interruptions.Describe()[:len(preview.Interruptions)]
}

// run lets the site do what it can now. Every restart and every trial succeeds.
func (s *shop) run() {
	for range 12 {
		time.Sleep(10 * time.Second)
		s.actAsNode()
		s.Publish(func(f *site.Facts) { *f = s.facts })
		for _, c := range s.controllers {
			_, err := c.Reconcile(s.t.Context(), s.Snapshot())
			require.NoError(s.t, err)
		}
		now := s.Snapshot().Rollout(time.Now())
		now.Machines[0].Applications = []string{now.State.Target.Application.Digest}
		s.decide(rollout.Next(now)...)
		if desired := s.Snapshot().RolloutState.DesiredApplication(); !desired.IsZero() && desired.Mode != rollout.ModeInstalled {
			values, err := s.Secrets.Values(s.Snapshot().View, desired.Values)
			require.NoError(s.t, err)
			s.started = append(s.started, desired.Version+" with "+strings.Fields(values["till"].Reveal())[1])
			s.decide(rollout.PassApplication{Desired: desired})
		}
	}
}

func (s *shop) decide(all ...rollout.Decision) {
	_, err := s.Snapshot().CommitRollout(s.t.Context(), s.SingleNodeSite.Ledger, all...)
	require.NoError(s.t, err)
}

func (s *shop) actAsNode() {
	now, f := s.Snapshot(), &s.facts
	target, _ := now.RolloutState.Target.ForPlatform("")
	f.Rollout.Staged = target.Digest
	lease, leased := now.RolloutState.Leases[string(s.Self)]
	if leased && !lease.Started {
		s.decide(rollout.BeginRestart{ID: string(s.Self), Fence: lease.Fence})
		f.CompletedFence, f.Rollout.SoakedFence = lease.Fence, lease.Fence
		s.started = append(s.started, lease.Version+f.Configuration.RestartScope)
		if lease.Kind == rollout.KindUpgrade {
			f.Passive = site.SlotFacts{Image: f.Image, Version: f.Image, Good: true, K3s: skew.Parse("v1.34.2+k3s1")}
			f.Image = lease.Subject.ID
		}
	}
	wanted := now.Configuration.TargetRevision().ID()
	if f.Configuration.ID == wanted {
		return
	}
	doc, err := s.openSlot(now, now.Configuration.Target, true)
	require.NoError(s.t, err)
	plan, err := s.ConfigReader.Plan(s.t.Context(), doc, true)
	require.NoError(s.t, err)
	f.RestartRequest.Subject, f.Configuration.RestartScope = rollout.Configuration(wanted), plan.Restart.String()
	if leased || plan.Restart == 0 {
		s.ConfigReader.SetApplied(plan.Config)
		f.RestartRequest, f.Configuration = rollout.RestartRequest{}, rollout.ConfigurationStatus{ID: wanted}
	}
}

func (s *shop) requireStarted(want ...string) {
	s.t.Helper()
	s.run()
	require.Equal(s.t, want, s.started)
	s.started = nil
}

func (s *shop) requireState(want api.ConfigurationState) api.Configuration {
	s.t.Helper()
	status, err := s.Configuration(s.t.Context(), nil)
	require.NoError(s.t, err)
	require.Equal(s.t, want, status.State, status.Conditions)
	return status
}

// awaitWindow requires that nothing begins before 02:00.
func (s *shop) awaitWindow() {
	s.t.Helper()
	s.requireStarted()
	s.requireState(api.ConfigurationDeferred)
	time.Sleep(time.Until(time.Now().Truncate(24 * time.Hour).Add(26 * time.Hour)))
}

func trialOf(version string) string { return replacementOf("", version) }

func replacementOf(running, version string) string {
	return api.Interruption{Kind: rollout.InterruptionApplication, Version: version, Running: running}.String()
}

func TestWindow_DoesNotHoldRebuiltShop(t *testing.T) {
	inNewShop(t, func(s *shop) {
		require.Equal(s.t, []string{
			"starts now: the reboot of box", "starts now: the reboot of box into os2", "starts now: " + trialOf("v2"),
		}, s.apply(false, till("v2", "old")+"runcmd: [date]\n"))
		s.requireStarted("machine", "os2", "v2 with old")
		s.requireState(api.ConfigurationDone)
	})
}

func TestWindow_HoldsSiteWithoutBundleAndSoaksAsConfigured(t *testing.T) {
	inNewShop(t, func(s *shop) {
		text := "upgrade: {release: 'os:v2', soak: 8h, max_unavailable: 2, limit_rate: 2M, on_failure: undo}\n"
		require.Equal(s.t, []string{"deferred: the reboot of box into os2"}, s.apply(false, text))
		require.Equal(s.t, rollout.Strategy{
			Soak: 8 * time.Hour, MaxUnavailable: rollout.IntOrPercent{Count: 2}, LimitRate: 2e6, UndoOnFailure: true,
		}, s.Snapshot().Rollout(time.Now()).Strategy)
		s.awaitWindow()
		s.requireStarted("os2")
		s.apply(false, "")
		s.requireStarted()
		require.Equal(s.t, time.Minute, s.Snapshot().Settings.Strategy.Soak, "nothing is inherited")
		require.Equal(s.t, "os2", s.Snapshot().RolloutState.Target.Version, "the release stays")
	})
}

func TestWindow_LetsUrgentSecretOvertakeWaitingRelease(t *testing.T) {
	inOpenShop(t, func(s *shop) {
		s.apply(false, till("v2", "old"))
		s.requireStarted()
		preview, err := s.ChangeConfiguration(s.t.Context(), api.ConfigurationRequest{
			Action: api.ConfigurationApply, Text: shopText + till("v2", "new"), Now: true, DryRun: true,
		})
		require.NoError(s.t, err)
		require.Equal(s.t, []string{
			"released by --now: the reboot of box into os2", "released by --now: " + replacementOf("v1", "v2"),
		}, preview.Effects())

		// This is the procedure in docs/guides/rollouts.md.
		require.Equal(s.t, []string{"released by --now: " + trialOf("v1")}, s.apply(true, till("v1", "new")))
		s.requireStarted("v1 with new")
		require.False(s.t, s.Snapshot().RolloutState.Urgent)
		s.apply(false, till("v2", "new"))
		s.awaitWindow()
		s.requireStarted("os2", "v2 with new")
	})
}

func TestWindow_HoldsNewValuesAndRestartOfK3s(t *testing.T) {
	inOpenShop(t, func(s *shop) {
		require.Equal(s.t, []string{"deferred: " + trialOf("v1")}, s.apply(false, till("v1", "new")))
		s.requireStarted()
		s.requireState(api.ConfigurationDeferred)
		require.Equal(s.t, []string{"deferred: the restart of K3s on box", "deferred: " + trialOf("v1")},
			s.apply(false, till("v1", "new")+"k3s.env: {A: b}\n"))
		s.awaitWindow()
		s.requireStarted("k3s", "v1 with new")
		s.requireState(api.ConfigurationDone)
	})
}

const witnessLine = "p2p.witness: witness1-aaaaaaaaaaaaaaaaaaaaaaaaaa@192.0.2.9:4849\n"

// A policy with two masters and no witness is invalid, so the two changes must commit together.
func TestWindow_KeepsWitnessUntilMastersChange(t *testing.T) {
	inOpenShop(t, func(s *shop) {
		s.apply(true, till("v1", "old")+"p2p.masters: 2\n"+witnessLine)
		s.run()
		s.apply(false, till("v1", "old")+"p2p.masters: 3\n")
		s.run()
		require.NotEmpty(s.t, s.Snapshot().State.Policy.Witness)
		s.awaitWindow()
		s.run()
		require.Equal(s.t, 3, s.Snapshot().State.Policy.MasterCount())
		require.Empty(s.t, s.Snapshot().State.Policy.Witness)
	})
}

func TestWindow_HoldsGrowthToTwoMasters(t *testing.T) {
	text := till("v1", "old") + "p2p.masters: 2\n" + witnessLine
	for name, c := range map[string]struct {
		then    func(*shop)
		masters int
	}{
		"window":   {(*shop).awaitWindow, 2},
		"now":      {func(s *shop) { s.apply(true, text) }, 2},
		"reverted": {func(s *shop) { s.apply(true, till("v1", "old")) }, 1},
	} {
		inOpenShop(t, func(s *shop) {
			growth := api.Interruption{Kind: rollout.InterruptionPolicy}
			require.Equal(s.t, []string{"deferred: " + growth.String()}, s.apply(false, text))
			s.run()
			require.False(s.t, s.Snapshot().State.IsMigratingToEtcd())
			before := s.requireState(api.ConfigurationDeferred).ID()
			s.apply(false, text)
			require.Equal(s.t, before, s.requireState(api.ConfigurationDeferred).ID())
			c.then(s)
			s.run()
			require.Equal(s.t, c.masters, s.Snapshot().State.Policy.MasterCount(), name)
			s.requireState(api.ConfigurationDone)
		})
	}
}

func TestWindow_DoesNotHoldRevertButHoldsWayForward(t *testing.T) {
	inOpenShop(t, func(s *shop) {
		s.apply(true, till("v2", "new"))
		s.requireStarted("os2", "v2 with new")
		require.Equal(s.t, []string{"starts now: the reboot of box into os1 (K3s v1.34.2+k3s1)", "starts now: " + replacementOf("v2", "v1")},
			s.apply(false, till("v1", "old")))
		s.requireStarted("os1", "v1 with old")
		s.apply(false, till("v2", "new"))
		s.awaitWindow()
	})
}

func TestWindow_DoesNotHoldFixWhileApplicationIsDown(t *testing.T) {
	inOpenShop(t, func(s *shop) {
		s.facts.Rollout.ApplicationDown = true
		s.run()
		require.Equal(s.t, []string{"starts now: " + trialOf("v1")}, s.apply(false, till("v1", "corrected")))
		s.requireStarted("v1 with corrected")
	})
}

func TestWindow_HoldsManifestsOfK3s(t *testing.T) {
	inOpenShop(t, func(s *shop) {
		const manifest = "write_files: [{path: /var/lib/rancher/k3s/server/manifests/traefik-config.yaml, content: '{}'}]\n"
		change := api.Interruption{Kind: rollout.InterruptionManifests, Nodes: []string{"box"}}
		require.Equal(s.t, []string{"deferred: " + change.String()}, s.apply(false, till("v1", "old")+manifest))
		s.awaitWindow()
		s.requireStarted("pods")
	})
}
