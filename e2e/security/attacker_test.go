package security

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/notify"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/ledger/generations"
	"github.com/muster-edge/muster/p2p/ledger/replica"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

const evilDigest = "sha256:evil"

// attacker is a machine with the token. It is a worker if the site has admitted it.
type attacker struct {
	*node

	behaviourMu sync.Mutex
	behaviour   behaviour
}

// behaviour selects the false state that an attacker reports about itself.
type behaviour struct {
	Kind         rollout.Kind // of the reboots that it keeps requesting, each for a new image
	Text         string       // the content of every free-text field
	RejectTarget bool         // it rejects the site's target image
	Churn        bool         // it keeps rewriting its member record
}

func drawBehaviour(t *rapid.T) behaviour {
	return behaviour{
		Kind:         rapid.SampledFrom([]rollout.Kind{"invented", rollout.KindReboot, rollout.KindConfiguration, rollout.KindK3sRestart, rollout.KindUpgrade, ""}).Draw(t, "kind"),
		Text:         strings.Repeat(rapid.SampledFrom([]string{"<", "x"}).Draw(t, "letter"), rapid.SampledFrom([]int{900, 1}).Draw(t, "length")),
		RejectTarget: rapid.Bool().Draw(t, "refuses"),
		Churn:        rapid.Bool().Draw(t, "churns"),
	}
}

// enrol adds an attacker, which asks the nodes for admission in any order.
func (w *world) enrol(t *rapid.T) {
	a := &attacker{node: w.newNode(t, fmt.Sprint("attacker-", len(w.attackers))), behaviour: drawBehaviour(t)}
	a.request.StaticRole = string(roles.Worker)
	if w.join != roles.JoinOpen {
		a.request.StaticRole = rapid.SampledFrom([]string{"", "master"}).Draw(t, "static role")
	}
	a.controllers = func(running *agent) []controller.Controller {
		report := func(ctx context.Context, s *site.Snapshot) error { return a.report(ctx, running, s) }
		confirm := func(ctx context.Context, s *site.Snapshot) error { return a.confirmRecovery(ctx, running, s) }
		return []controller.Controller{periodic(report), periodic(confirm)}
	}
	members := w.nodes()
	w.attackers = append(w.attackers, a)
	host := w.net.Host(a.id(), "")
	if w.join == roles.JoinApproval {
		host.Link = siteLink
	}
	for _, via := range rapid.Permutation(members).Draw(t, "via") {
		if _, err := ledger.Enrol(context.Background(), host, via.id(), a.identity, a.request); err == nil {
			break // otherwise it attacks as a non-member
		}
	}
	a.rejoin(t)
}

// rejoin discards the attacker's own ledger and replicates the site's ledger again.
func (a *attacker) rejoin(t *rapid.T) {
	a.powerOff()
	cfg := a.config(a.world.net.Host(a.id(), siteID))
	require.NoError(t, os.RemoveAll(cfg.Dir))
	l, err := ledger.Join(cfg, ledger.Site{ID: siteID})
	require.NoError(t, err)
	require.NoError(t, l.Close())
	a.start()
}

// report publishes the attacker's facts. It accepts every restart lease, claims that the upgrade failed, and requests
// the next lease.
func (a *attacker) report(ctx context.Context, running *agent, s *site.Snapshot) error {
	a.behaviourMu.Lock()
	b := a.behaviour
	a.behaviourMu.Unlock()
	f, lease := healthyFacts(a.name), s.RolloutState.Leases[string(s.Self)]
	f.StaticRole, f.Kubernetes.RoleGeneration = roles.Role(a.request.StaticRole), s.State.RoleGenerations[s.Self].N
	f.ImageVersion, f.Rollout.Model = b.Text, b.Text
	f.Rollout.RollbackReason = condition.ComponentStartFailed.New("error", b.Text)
	f.Passive = site.SlotFacts{Image: evilDigest, Version: b.Text, Good: true}
	f.Rollout.Staged, f.Rollout.Next = s.RolloutState.Target.Digest, site.NextImage{Digest: evilDigest, Source: "oci:evil"}
	if b.RejectTarget {
		f.Rollout.Rejected = s.RolloutState.Target.Digest
	}
	request := lease.Fence // a request has to stay the same until its lease has begun
	if lease.Fence == 0 || lease.Started {
		f.CompletedFence, request = lease.Fence, s.RolloutState.Fence+1
	}
	f.RestartRequest = rollout.RestartRequest{Subject: rollout.Subject{Kind: b.Kind, ID: fmt.Sprint(request, b.Text)}, Force: true}
	if b.Kind == "invented" {
		f.RestartRequest.Kind = rollout.Kind(fmt.Sprint(request, b.Text))
	}
	// The standard encoder would escape "<" as six bytes, which would make the fact too large to publish.
	var body bytes.Buffer
	encoder := json.NewEncoder(&body)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(f); err != nil {
		return err
	}
	if err := running.store.Publish(body.Bytes()); err != nil {
		a.world.violate("%s cannot publish its facts: %v", a.name, err)
	}
	if lease.Fence > 0 && !lease.Started {
		_, _ = s.CommitRollout(ctx, running.ledger, rollout.BeginRestart{ID: string(s.Self), Fence: lease.Fence}) // retried in a second
	}
	if b.Churn {
		renamed := a.request
		renamed.Hostname = fmt.Sprint("churn-", time.Now().Unix())
		return running.ledger.Enrol(ctx, renamed)
	}
	return nil
}

func recordOp(t *rapid.T, key string, value any) decisions.Op {
	text, err := roles.EncodeRecord(value)
	require.NoError(t, err)
	return decisions.Op{Key: key, Value: text}
}

// privilegeOps returns ledger writes that would each give the attacker more privileges than a worker has.
func (a *attacker) privilegeOps(t *rapid.T, view decisions.View) []decisions.Op {
	self, victim := a.nodeID(), a.world.honest[rapid.IntRange(0, masters).Draw(t, "victim")].nodeID()
	current, _, _ := roles.Read[rollout.State](view, roles.KeyRollout) // its own copy may be forged
	policy, _ := roles.ParsePolicy(roles.PolicyRecord(view))
	policy.DynamicRoles = false
	evil := rollout.Image{Digest: evilDigest, Version: "evil"}
	var ops []decisions.Op
	add := func(key string, value any) { ops = append(ops, recordOp(t, key, value)) }
	add(roles.RoleKey(self), roles.RoleRecord{Role: roles.MasterHA})
	add(roles.KeyLANApproval, roles.Approval{By: "evil", Machines: 1, TTLSteps: 9})
	add(roles.KeyPolicy, policy)
	add(roles.KeyRollout, rollout.Apply(current.Value, rollout.Start{Target: evil, Revision: "evil"}))
	add(roles.KeyConfiguration, roles.Configuration{
		Target: "a", Slots: map[string]roles.Revision{"a": {Number: 1, Digest: strings.Repeat("e", 64), Author: "evil"}},
	})
	add(roles.UserKey(self), roles.User{Name: "evil", Level: roles.LevelAdmin})
	add(roles.DNSKey("registry"), roles.DNS{A: []string{"192.0.2.1"}})
	add(roles.KeySnapshotKey, roles.SnapshotKey{})
	add(roles.RequestKey(victim), roles.RequestRecord{Action: roles.RequestRemove})
	add(roles.VolumesKey(self), roles.LostVolumes{Claims: []roles.Claim{{Namespace: "shop", Name: "db", UID: "1"}}})
	add(roles.RoleKey(victim), roles.RoleRecord{Role: roles.Worker})
	return ops
}

// propose proposes privileged records, singly and together, and one record that a worker may write.
func (a *attacker) propose(t *rapid.T) {
	running := a.agent.Load()
	if running == nil {
		return
	}
	view := running.ledger.View()
	privileges := a.privilegeOps(t, view)
	txns := []decisions.Txn{{Ops: privileges}}
	for _, op := range privileges {
		txns = append(txns, decisions.Txn{Ops: []decisions.Op{op}}, decisions.Txn{}.Delete(op.Key))
	}
	current, _, _ := roles.Read[rollout.State](view, roles.KeyRollout) // its own copy may be forged
	reason := condition.PausedByUser.New("reason", drawBehaviour(t).Text).List()
	held := rollout.Apply(current.Value, rollout.Hold{ID: a.id().String(), HoldInfo: rollout.HoldInfo{Reason: reason}})
	allowed := recordOp(t, roles.KeyRollout, held)
	if rapid.Bool().Draw(t, "leaves") {
		allowed = recordOp(t, roles.RequestKey(a.nodeID()), roles.RequestRecord{Action: roles.RequestLeave})
	}
	txns = append(txns, decisions.Txn{Ops: []decisions.Op{allowed}})
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	for _, txn := range txns {
		_, _ = running.ledger.Propose(ctx, txn) // world.checkInvariants checks the outcome
	}
}

// stopAndSnapshot stops the attacker and returns its copy of the ledger. ok is false if it has none yet.
func (a *attacker) stopAndSnapshot(t *rapid.T) (_ ledger.Snapshot, own ledger.Site, ok bool) {
	running := a.agent.Load()
	if running == nil || running.ledger.Index() == 0 {
		return ledger.Snapshot{}, own, false
	}
	c, err := running.ledger.Snapshot()
	require.NoError(t, err)
	a.powerOff()
	return c, running.ledger.Site(), true
}

// recover runs a ledger recovery that gives the attacker every privilege. confirmRecovery then confirms it.
func (a *attacker) recover(t *rapid.T) {
	c, _, ok := a.stopAndSnapshot(t)
	if !ok {
		return
	}
	_, err := ledger.Recover(a.config(nil), ledger.RecoveryOptions{
		From: c, Changes: a.privilegeOps(t, c.View()),
		HighestGeneration: rapid.Uint64Range(0, 3).Draw(t, "skipped generations") << 32,
	})
	require.NoError(t, err)
	a.start()
}

// confirmRecovery confirms the attacker's recovery with its own key, which is an admin's key in the recovered ledger.
func (a *attacker) confirmRecovery(ctx context.Context, running *agent, s *site.Snapshot) error {
	recovery, recovered := ledger.LastRecovery(s.View)
	key := fmt.Sprint(roles.PrefixConfirmation, generations.Number(recovery.Generation))
	if !recovered || s.View.IndexOf(key) > 0 {
		return nil
	}
	signature, err := recovery.Statement().Sign(a.identity.Ed25519())
	if err != nil {
		return err
	}
	return running.ledger.Confirm(ctx, signature)
}

// forge writes every privilege into the attacker's replica of the current ledger, which it then serves to any node that
// replicates from it.
func (a *attacker) forge(t *rapid.T) {
	c, own, ok := a.stopAndSnapshot(t)
	if !ok {
		return
	}
	defer a.start()
	if own.Generation != 0 {
		return
	}
	command, err := decisions.EncodeCommand(decisions.Command{
		Author: a.world.honest[0].id(), Txn: decisions.Txn{ID: decisions.NewTxnID(), Ops: a.privilegeOps(t, c.View())},
	})
	require.NoError(t, err)
	disk, err := replica.Open(a.config(nil).Dir, own, replica.OSDisk{}, new(notify.Notifier))
	require.NoError(t, err)
	disk.Apply([]replica.Command{{Index: disk.View().Index() + 1_000_000, Data: command}})
	require.NoError(t, disk.Close())
}
