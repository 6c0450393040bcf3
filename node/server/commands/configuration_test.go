package commands

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/api/condition/conditiontest"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/trial"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/controller/network"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/facts"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/token"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// siteText is a site's cloud-config with the same secret in each setting that only masters need.
func siteText(secret string) string {
	return strings.ReplaceAll(`#cloud-config
p2p:
  auto: {ha: {master_nodes: 2, external_db: "postgres://k3s:VALUE@db/k3s"}}
k3s:
  args: [--cluster-cidr=10.50.0.0/16, --etcd-s3-secret-key=VALUE]
  env: {AWS_SECRET_ACCESS_KEY: VALUE}
`, "VALUE", secret)
}

// configSite is a site of one master and one worker, with real sealing.
type configSite struct {
	t              *testing.T
	ledger         *sitetest.Ledger
	master, worker *configNode
}

type configNode struct {
	*Commands
	id   roles.NodeID
	file string
}

func newConfigSite(t *testing.T, installedSecret string) *configSite {
	s := &configSite{t: t, ledger: sitetest.NewLedger("", decisions.NewView(1))}
	s.master, s.worker = s.newNode(installedSecret), s.newNode(installedSecret)
	founders := []string{string(s.master.id), string(s.worker.id)}
	genesis, _, err := roles.Read[roles.Genesis](sitetest.Site(t), roles.KeyGenesis)
	require.NoError(t, err)
	genesis.Value.Founders, genesis.Value.Masters, genesis.Value.Proposer = founders, founders[:1], founders[0]
	genesis.Value.Policy, err = member.PolicyOf(s.master.ConfigReader.Current).MarshalJSON()
	require.NoError(t, err)
	s.set(roles.KeyGenesis, genesis.Value)
	for i, n := range []*configNode{s.master, s.worker} {
		s.set(roles.MemberKey(n.id), roles.Member{ID: n.id, Hostname: fmt.Sprint("n", i)})
	}
	s.setRole(s.master, roles.MasterInit)
	s.setRole(s.worker, roles.Worker)
	return s
}

func (s *configSite) newNode(installedSecret string) *configNode {
	dir := s.t.TempDir()
	key, _, err := identity.Open(filepath.Join(dir, "state"), identity.Hardware{ID: "env:test"})
	require.NoError(s.t, err)
	n := &configNode{id: site.NodeID(key.ID()), file: filepath.Join(dir, "90_custom.yaml")}
	installed := strings.Replace(siteText(installedSecret), "p2p:\n", "p2p:\n  network_token: x\n", 1)
	require.NoError(s.t, os.WriteFile(n.file, []byte(installed), 0o600))
	store := trial.New(filepath.Join(dir, "kept"), filepath.Join(dir, "run"),
		func() (time.Duration, error) { return time.Second, nil })
	n.Commands = &Commands{
		Ledger: fakeLedger{proposed: s.ledger}, Secrets: &member.Secrets{Env: controllertest.Env(s.ledger), Identity: key},
		Watch:        siteFunc(func() (*site.Snapshot, error) { return s.snapshot(n), nil }),
		Agent:        new(controllertest.Agent),
		ConfigReader: &trial.Planner{Node: controllertest.ConfigDir(dir), Store: store},
	}
	s.restartAgent(n)
	return n
}

func (s *configSite) restartAgent(n *configNode) {
	var err error
	n.ConfigReader.Current, err = n.ConfigReader.Load(s.t.Context(), nil)
	require.NoError(s.t, err)
}

func (s *configSite) set(key string, value any) {
	_, err := s.ledger.Propose(s.t.Context(), decisions.Txn{}.Set(key, sitetest.Record(s.t, key, 0, value).Value))
	require.NoError(s.t, err)
}

func (s *configSite) setRole(n *configNode, role roles.Role) {
	s.set(roles.RoleKey(n.id), roles.RoleRecord{Role: role})
}

func (s *configSite) snapshot(n *configNode) *site.Snapshot {
	self := n.Secrets.Identity
	store, err := facts.Open(s.t.TempDir(), self)
	require.NoError(s.t, err)
	cache := site.NewFactCache(self.ID(), store, slog.New(slog.DiscardHandler))
	snapshot, err := site.NewWatcher(self.ID(), s.ledger, cache, nil, false).Snapshot()
	require.NoError(s.t, err)
	snapshot.LeaderSince = time.Time{} // the fake ledger makes every node the coordinator
	return snapshot
}

func (s *configSite) apply(on *configNode, text string) api.ConfigurationPlan {
	s.t.Helper()
	plan, err := on.ChangeConfiguration(s.t.Context(), api.ConfigurationRequest{Action: api.ConfigurationApply, Text: text})
	require.NoError(s.t, err)
	return plan
}

// complete makes each node apply the target for its role, and records it as the last good one.
func (s *configSite) complete(nodes ...*configNode) {
	s.t.Helper()
	record := s.snapshot(s.master).Configuration
	for _, n := range nodes {
		now := s.snapshot(n)
		master := now.State.Roles[n.id].IsMaster()
		given, err := n.Secrets.Configuration(now.View, record.Target, master)
		require.NoError(s.t, err)
		to, err := n.ConfigReader.Plan(s.t.Context(), given, master)
		require.NoError(s.t, err)
		require.NoError(s.t, n.ConfigReader.Store.Prepare())
		of := trial.Version{Revision: record.TargetRevision().ID()}
		require.NoError(s.t, n.ConfigReader.Store.Begin(to.File, to.Text, to.Local, of, trial.Options{}))
		require.NoError(s.t, n.ConfigReader.Store.Commit())
		s.restartAgent(n)
	}
	record.LastGood = record.Target
	s.set(roles.KeyConfiguration, record)
}

// seal runs the secrets controller on a node.
func (s *configSite) seal(n *configNode, coordinator bool) {
	s.t.Helper()
	now := s.snapshot(n)
	if coordinator {
		now.LeaderSince = time.Unix(1, 0)
	}
	_, err := n.Secrets.Reconcile(s.t.Context(), now)
	require.NoError(s.t, err)
}

func (s *configSite) displayedText(n *configNode) api.ConfigurationText {
	s.t.Helper()
	resp, err := n.ConfigurationText(s.t.Context(), nil)
	require.NoError(s.t, err)
	return resp
}

// serverConfig returns the configuration with which a node would start a K3s server, or why it waits.
func (s *configSite) serverConfig(n *configNode) (*config.Config, condition.Condition) {
	s.t.Helper()
	settings := member.MasterSettings{Secrets: n.Secrets, Loader: n.ConfigReader}
	c, wait, err := settings.Complete(s.t.Context(), s.snapshot(n), n.ConfigReader.Current)
	require.NoError(s.t, err)
	return c, wait
}

// readable returns everything that a node's key can read from the ledger, except the timestamps of revisions.
func (s *configSite) readable(n *configNode) string {
	s.t.Helper()
	var all strings.Builder
	now := s.snapshot(n)
	for _, e := range now.View.List(roles.PrefixSecret) {
		packed, err := n.Secrets.Open(now.View, strings.TrimPrefix(e.Key, roles.PrefixSecret))
		require.NoError(s.t, err)
		if given, err := trial.Unpack([]byte(packed)); err == nil {
			fmt.Fprintln(&all, e.Key, string(given.Text))
		}
	}
	for _, slot := range roles.ConfigurationSlots {
		fmt.Fprintln(&all, now.Configuration.Slots[slot].Digest)
	}
	return all.String()
}

func requireSecret(t *testing.T, c *config.Config, secret string) {
	t.Helper()
	require.Contains(t, []string(c.K3s.Args), "--etcd-s3-secret-key="+secret)
	require.Equal(t, secret, c.K3s.Env["AWS_SECRET_ACCESS_KEY"])
	require.Equal(t, "postgres://k3s:"+secret+"@db/k3s", c.P2P.Auto.HA.ExternalDB.Reveal())
}

// Two sites differ only in the masters' secrets. A worker must see no difference, not even in a digest.
func TestChangeConfiguration_WorkerLearnsNothingOfMasterSecrets(t *testing.T) {
	var seen []string
	for _, secret := range []string{"S3cret-one", "S3cret-two"} {
		s := newConfigSite(t, secret+"-installed")
		s.apply(s.master, siteText(secret))
		s.seal(s.master, true)
		s.complete(s.master, s.worker)

		require.Equal(t, siteText(secret), s.displayedText(s.master).Text)
		require.NotContains(t, s.displayedText(s.master).LastGood, "S3cret", "`muster site open` gives this to new machines")
		view := s.readable(s.worker) + fmt.Sprint(s.displayedText(s.worker))
		require.NotContains(t, view, "S3cret")
		require.Contains(t, view, "--cluster-cidr=10.50.0.0/16")
		seen = append(seen, view)
	}
	require.Equal(t, seen[0], seen[1])
}

func TestChangeConfiguration_ComparesAndUndoesFullText(t *testing.T) {
	s := newConfigSite(t, "installed")
	for _, secret := range []string{"first", "second"} {
		require.NotEmpty(t, s.apply(s.master, siteText(secret)).ID)
		s.complete(s.master, s.worker)
		require.Empty(t, s.apply(s.master, siteText(secret)).ID, "the same text is no new revision")
	}
	_, err := s.master.ChangeConfiguration(t.Context(), api.ConfigurationRequest{Action: api.ConfigurationUndo})
	require.NoError(t, err)
	s.complete(s.master, s.worker)
	requireSecret(t, s.master.ConfigReader.Current, "first")
	require.NotContains(t, s.readable(s.worker), "first")

	public := "#cloud-config\np2p.auto.ha: {master_nodes: 2, external_db: 'postgres://db/k3s'}\n" +
		"k3s.args: [--cluster-cidr=10.50.0.0/16]\n"
	s.apply(s.master, public)
	require.Equal(t, public, s.displayedText(s.master).Text, "the slot's previous full text is gone")
	require.Equal(t, public, s.displayedText(s.worker).Text)
}

func TestChangeConfiguration_RefusesWorkerPartForSite(t *testing.T) {
	s := newConfigSite(t, "installed")
	s.apply(s.master, siteText("S3cret"))
	s.complete(s.master, s.worker)
	request := api.ConfigurationRequest{Action: api.ConfigurationApply, Text: s.displayedText(s.worker).Text}
	_, err := s.master.ChangeConfiguration(t.Context(), request)
	require.ErrorContains(t, err, "k3s.from_site")
}

func TestChangeConfiguration_RefusesTokenOfAnotherSite(t *testing.T) {
	s := newConfigSite(t, "a")
	first, err := token.Generate(token.Options{})
	require.NoError(t, err)
	foreign, err := token.Generate(token.Options{})
	require.NoError(t, err)
	s.master.Tokens, _ = network.OpenTokenStore(first, "")
	for range token.MaxPreviousNetworks + 1 {
		next, err := s.master.Tokens.Tokens().Next()
		require.NoError(t, err)
		require.NoError(t, s.master.Tokens.Save(next))
	}
	now := s.master.Tokens.Tokens()
	for line, want := range map[string]error{
		first.Encode(): nil, now.Current: nil, now.Previous[0]: nil, foreign.Encode(): api.ErrRefused, "typo": api.ErrRefused,
	} {
		plan, err := s.master.ChangeConfiguration(t.Context(), api.ConfigurationRequest{
			Action: api.ConfigurationApply, Text: siteText("b") + "p2p.network_token: " + line, DryRun: true,
		})
		require.ErrorIs(t, err, want)
		require.NotContains(t, fmt.Sprint(err), line)
		require.Empty(t, plan.IgnoredKeys, "the site's own token needs no warning")
	}
}

func TestMasterSettings_PromotedWorkerWaitsForAndUsesProvedSettings(t *testing.T) {
	s := newConfigSite(t, "installed")
	s.apply(s.master, siteText("proved"))
	s.complete(s.master, s.worker)
	s.apply(s.master, siteText("untried"))
	master, worker := member.PolicyOf(s.master.ConfigReader.Current), member.PolicyOf(s.worker.ConfigReader.Current)
	require.Equal(t, master.WithoutCredentials(), worker, "else the coordinator would not promote it")

	s.setRole(s.worker, roles.MasterHA)
	_, wait := s.serverConfig(s.worker)
	conditiontest.Match(t, condition.TypeNodeStarting.Pending("server settings"), wait)
	s.seal(s.master, true)
	c, wait := s.serverConfig(s.worker)
	require.Empty(t, wait)
	requireSecret(t, c, "proved")

	s.complete(s.master, s.worker)
	requireSecret(t, s.worker.ConfigReader.Current, "untried")
	require.False(t, s.worker.ConfigReader.Current.K3s.FromSite)
}

func TestChangeConfiguration_PromotedMasterListsOnlyRealChanges(t *testing.T) {
	s := newConfigSite(t, "installed")
	s.apply(s.master, siteText("a")+"applications.values: {db: {size: 1}, till: {key: a}, web: {key: a}}\n")
	s.complete(s.master, s.worker)
	s.setRole(s.worker, roles.MasterHA)
	s.seal(s.master, true)

	plan := s.apply(s.worker, siteText("a")+"applications.values: {db: {size: 1}, till: {key: b}}\n")
	require.Len(t, plan.Changes, 1)
	require.Equal(t, "till changed; web removed", plan.Changes[0].Text)
	require.Len(t, plan.Machines, 2)
	for _, m := range plan.Machines {
		require.Equal(t, m.ID == string(s.worker.id), m.RestartScope != "", "only the promoted master gains settings")
	}
}

func TestChangeConfiguration_DemotedMasterReadsNoLaterSecrets(t *testing.T) {
	s := newConfigSite(t, "installed")
	s.setRole(s.worker, roles.MasterHA)
	s.apply(s.master, siteText("before"))
	s.complete(s.master, s.worker)

	s.setRole(s.worker, roles.Worker)
	s.apply(s.master, siteText("after"))
	s.seal(s.master, true)
	s.complete(s.master, s.worker)
	require.NotContains(t, s.readable(s.worker), "after")
	require.NotContains(t, s.displayedText(s.worker).Local, "before")
}

// recoveredOnWorker is a site whose worker has replaced its lost master.
func recoveredOnWorker(t *testing.T) *configSite {
	s := newConfigSite(t, "installed")
	s.apply(s.master, siteText("lost"))
	s.complete(s.master, s.worker)
	s.setRole(s.master, roles.Worker)
	s.setRole(s.worker, roles.MasterInit)
	s.seal(s.worker, true)
	return s
}

func TestMasterSettings_RecoveredWorkerStartsWithoutThemAndWarns(t *testing.T) {
	s := recoveredOnWorker(t)
	c, wait := s.serverConfig(s.worker)
	require.Empty(t, wait)
	require.Equal(t, config.Args{"--cluster-cidr=10.50.0.0/16"}, c.K3s.Args)
	require.NotEmpty(t, member.LostMasterSettingsWarning(s.snapshot(s.worker), s.worker.ConfigReader.Current))
	token, err := s.worker.Secrets.Open(s.ledger.View(), roles.SecretServerToken)
	require.NoError(t, err)
	require.NotEmpty(t, token, "the unreadable secret does not hold up the others")
	_, err = s.worker.ChangeConfiguration(t.Context(), api.ConfigurationRequest{Action: api.ConfigurationUndo})
	require.ErrorIs(t, err, api.ErrRefused)

	s.apply(s.worker, siteText("again"))
	s.complete(s.worker)
	requireSecret(t, s.worker.ConfigReader.Current, "again")
	require.Empty(t, member.LostMasterSettingsWarning(s.snapshot(s.worker), s.worker.ConfigReader.Current))
}

func TestMasterSettings_ReturningMasterSealsThemToCoordinator(t *testing.T) {
	s := recoveredOnWorker(t)
	s.setRole(s.master, roles.MasterHA)
	s.seal(s.master, false)
	c, wait := s.serverConfig(s.worker)
	require.Empty(t, wait)
	requireSecret(t, c, "lost")
}

func TestConfigurationPlan_NamesKeysWithoutEffectOnPackageInstallation(t *testing.T) {
	planner := newConfigSite(t, "a").master.ConfigReader
	text := siteText("a") + "write_files: [{path: /etc/rancher/k3s/registries.yaml, content: '{}'}]\n"
	plan, err := planner.Plan(t.Context(), trial.Document{Text: []byte(text)}, true)
	require.NoError(t, err)
	want := condition.ConfigNeedsOSImage.New("keys", "write_files")
	restart, unapplied := trial.Predict(planner.Current, plan.Config, true, true)
	require.Equal(t, config.RestartNone, restart)
	require.Equal(t, want, unapplied)
	restart, unapplied = trial.Predict(planner.Current, plan.Config, true, false)
	require.Equal(t, config.RestartK3s, restart)
	require.Zero(t, unapplied)

	_, unapplied = trial.Predict(plan.Config, plan.Config, true, true)
	require.Zero(t, unapplied, "the key is unchanged")
	_, unapplied = trial.Predict(plan.Config, planner.Current, true, true)
	require.Equal(t, want, unapplied, "its removal has no effect either")

	now := rollout.Input{Configuration: "2"}
	m := &rollout.Machine{ID: "a", Configuration: rollout.ConfigurationStatus{ID: "2", Unapplied: want}}
	step, conditions := configurationStep(now, m)
	require.Equal(t, api.ConfigurationPartial, step)
	require.Equal(t, want.List(), conditions)
}

// The node may be the last to apply the configuration, so that no other one waits for it.
func TestConfiguration_IsHaltedWhileNodeThatAppliedItIsUnhealthy(t *testing.T) {
	inOpenShop(t, func(s *shop) {
		subject := rollout.Configuration(s.Snapshot().Configuration.TargetRevision().ID())
		s.facts.Ready = false
		s.run()
		s.decide(rollout.RecordFailure{Failure: rollout.Failure{Subject: subject, Node: string(s.Self)}})
		s.run()
		status := s.requireState(api.ConfigurationHalted)
		require.Equal(t, api.ConfigurationRejected, status.Machines[0].Step)

		s.facts.Ready = true
		s.run()
		s.requireState(api.ConfigurationDone)
	})
}
