package ledger

import (
	"crypto/ed25519"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/ssh"

	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/ledger/generations"
	"github.com/muster-edge/muster/roles"
)

func recordOp(t testing.TB, key string, value any) decisions.Op {
	t.Helper()
	text, err := roles.EncodeRecord(value)
	require.NoError(t, err)
	return decisions.Op{Key: key, Value: text}
}

func masterOp(t *testing.T, n *testNode) decisions.Op {
	return recordOp(t, roles.RoleKey(nodeID(n.id())), roles.RoleRecord{Role: roles.MasterHA})
}

// commit commits changes on the coordinator and waits until all running nodes have them.
func (s *testSite) commit(changes ...decisions.Op) {
	s.t.Helper()
	index, err := s.coordinator().Propose(testContext(s.t), decisions.Txn{Ops: changes})
	require.NoError(s.t, err)
	s.waitForIndex(index)
}

// takeOver recovers the ledger on a worker, which makes itself the only master.
func (n *testNode) takeOver(t *testing.T) {
	t.Helper()
	changes := []decisions.Op{masterOp(t, n)}
	for _, other := range n.site.nodes {
		if slices.Contains(Masters(n.View()), other.id()) {
			changes = append(changes, workerOp(t, other))
		}
	}
	n.recover(n.mustSnapshot(), Recovery{}, changes...)
	eventually(t, "it decides", n.IsCoordinator)
}

func TestSuccessors_RecoveryByAWorkerIsNeverValidByItself(t *testing.T) {
	s := newSite(t, 5, 3).found()
	s.commit(dnsTxn("a", "192.0.2.1", 0).Ops...)
	attacker := s.nodes[4]
	attacker.takeOver(t)
	ignored := func(when string, nodes ...*testNode) {
		for _, n := range nodes {
			require.Equal(t, []Successor{{Generation: attacker.Site().Generation, By: attacker.id()}}, n.successors(attacker), when)
			require.Zero(t, n.Status().Superseded, when)
		}
	}
	ignored("with quorum", s.nodes[:4]...)
	s.nodes[0].stop()
	s.nodes[0].restart()
	ignored("just after a restart", s.nodes[0])
	s.nodes[1].stop()
	s.nodes[2].stop()
	eventually(t, "quorum is lost", func() bool { return !s.nodes[0].Status().HasQuorum && !s.nodes[3].Status().HasQuorum })
	ignored("without quorum", s.nodes[0], s.nodes[3])
	attacker.recover(attacker.mustSnapshot(), Recovery{})
	ignored("recovered again, now as a master of its own generation", s.nodes[0], s.nodes[3])
}

func TestSuccessors_RecoveryByAWorkerIsValidWithATrustedKey(t *testing.T) {
	s := newSite(t, 3, 1)
	admin, _ := newIdentity(t, "admin")
	operator, _ := newIdentity(t, "operator")
	removed, _ := newIdentity(t, "removed")
	demoted, _ := newIdentity(t, "demoted")
	owner, _ := newIdentity(t, "owner")
	outsider, _ := newIdentity(t, "stranger")
	ownerKey, err := sshKeyOf(nodeID(owner.ID()))
	require.NoError(t, err)
	for _, n := range s.nodes {
		n.configure = func(c *Config) { c.SSHKeys = func() []ssh.PublicKey { return []ssh.PublicKey{ownerKey} } }
	}
	lost, successor, other := s.found().nodes[0], s.nodes[1], s.nodes[2]
	user := func(id peer.ID, level roles.AccessLevel) decisions.Op {
		return recordOp(t, roles.UserKey(nodeID(id)), roles.User{Name: "a", Level: level})
	}
	s.commit(user(admin.ID(), roles.LevelAdmin), user(operator.ID(), roles.LevelOperator),
		user(removed.ID(), roles.LevelAdmin), user(demoted.ID(), roles.LevelAdmin))
	s.commit(decisions.Op{Key: roles.UserKey(nodeID(removed.ID())), Delete: true},
		user(demoted.ID(), roles.LevelViewer))
	successor.takeOver(t)
	recovery, _ := LastRecovery(successor.View())
	statement := recovery.Statement()
	otherNode, otherGeneration := statement, statement
	otherNode.Node, otherGeneration.Site.Generation = other.id().String(), statement.Site.Generation+1

	for name, c := range map[string]struct {
		key       ed25519.PrivateKey
		statement generations.Statement
		valid     bool
	}{
		"an admin's key":     {admin.Ed25519(), statement, true},
		"an SSH key":         {owner.Ed25519(), statement, true},
		"a removed admin":    {removed.Ed25519(), statement, false},
		"a demoted admin":    {demoted.Ed25519(), statement, false},
		"an operator's key":  {operator.Ed25519(), statement, false},
		"the node's own key": {successor.identity.Ed25519(), statement, false},
		"an unknown key":     {outsider.Ed25519(), statement, false},
		"another node":       {admin.Ed25519(), otherNode, false},
		"another generation": {admin.Ed25519(), otherGeneration, false},
	} {
		signature, err := c.statement.Sign(c.key)
		require.NoError(t, err)
		require.Equal(t, c.valid, successor.Confirm(testContext(t), signature) == nil, name)
		// The new master can store anything, and make the outsider an admin. Other nodes must verify for themselves.
		_, err = successor.Propose(testContext(t), decisions.Txn{Ops: []decisions.Op{
			recordOp(t, confirmationKey(recovery.Generation), roles.Confirmation{Signatures: [][]byte{signature}}),
			recordOp(t, roles.UserKey(nodeID(outsider.ID())),
				roles.User{Name: "b", Level: roles.LevelAdmin}),
		}})
		require.NoError(t, err)
		for _, n := range []*testNode{lost, other} {
			require.Equal(t, c.valid, n.successors(successor)[0].Valid, name)
		}
		_, err = successor.Propose(testContext(t), decisions.Txn{}.Delete(roles.UserKey(nodeID(outsider.ID()))))
		require.NoError(t, err)
	}
}

func TestSuccessors_RootConfirmsForOneNodeOnly(t *testing.T) {
	s := newSite(t, 4, 3).found()
	s.commit(dnsTxn("a", "192.0.2.1", 0).Ops...)
	first, second, successor := s.nodes[0], s.nodes[1], s.nodes[3]
	successor.takeOver(t)
	require.False(t, first.Successors(testContext(t), []peer.ID{successor.id()}, second.id())[0].Valid, "root named another node")
	require.True(t, first.Successors(testContext(t), []peer.ID{successor.id()}, successor.id())[0].Valid)
	require.Zero(t, first.Status().Superseded, "root's command may still fail")
	first.adoptSnapshot(successor.mustSnapshot())
	require.False(t, second.successors(first, successor)[0].Valid, "a master that follows does not confirm")
}

func TestSuccessors_DemotedMasterCannotRecover(t *testing.T) {
	s, survivor, follower, lost := newSiteWithoutQuorum(t)
	survivor.recover(survivor.mustSnapshot(), Recovery{}, workerOp(t, lost[0]), workerOp(t, lost[1]))
	follower.adopt(survivor)
	demoted := lost[0]
	demoted.restart() // in its own replica it is still a master
	demoted.recover(demoted.mustSnapshot(), Recovery{})
	demoted.recover(demoted.mustSnapshot(), Recovery{})
	for _, n := range []*testNode{survivor, follower} {
		require.False(t, n.successors(demoted)[0].Valid)
	}
	require.Equal(t, survivor.Site(), s.nodes[3].Site())
}

// A worker can serve the real recovery record with forged content, and can also claim a newer generation.
func TestSuccessors_WorkerNeitherSuppliesNorHidesAValidGeneration(t *testing.T) {
	_, survivor, attacker, lost := newSiteWithoutQuorum(t)
	next := survivor.recover(survivor.mustSnapshot(), Recovery{}, workerOp(t, lost[0]), workerOp(t, lost[1]))
	attacker.adopt(survivor)
	returned := lost[0]
	returned.restart()
	require.Equal(t, []Successor{{Generation: next.Generation, By: survivor.id(), Valid: true}}, returned.successors(attacker))

	attacker.takeOver(t)
	require.Equal(t, []Successor{
		{Generation: next.Generation, By: survivor.id(), Valid: true, Masters: []peer.ID{survivor.id()}},
		{Generation: attacker.Site().Generation, By: attacker.id()},
	}, returned.successors(attacker, survivor))
}

func TestSuccessors_PreferAGenerationThatHasAMaster(t *testing.T) {
	replayed := Successor{Generation: 1<<32 | 9, Valid: true}
	running := Successor{Generation: 1<<32 | 1, Valid: true, Masters: []peer.ID{"m"}}
	later := Successor{Generation: 2 << 32, Valid: true}
	claimed := Successor{Generation: 3 << 32}
	var all []Successor
	for _, s := range []Successor{claimed, replayed, running, later} {
		all = withSuccessor(all, s)
	}
	require.Equal(t, []Successor{later, running, replayed, claimed}, all)
}

func TestSuccessors_WorkerProvesAMasterThatIsNotConnected(t *testing.T) {
	s := newSite(t, 4, 1).found()
	s.commit(dnsTxn("a", "192.0.2.1", 0).Ops...)
	next, witness, offline := s.nodes[1], s.nodes[2], s.nodes[3]
	offline.stop()
	s.replaceMaster(t, s.nodes[0], next)
	next.stop()
	offline.restart()
	require.Error(t, offline.authorize(testContext(t), witness.id()))
	require.True(t, offline.IsProvenMaster(next.id()))
	require.False(t, offline.IsProvenMaster(witness.id()))
}

func TestDecodeBlock_AcceptsTheLongestChainAndNoAmplifiedOne(t *testing.T) {
	self, _ := newIdentity(t, "a")
	id, signature := self.ID(), make([]byte, ed25519.SignatureSize)
	five := slices.Repeat([]string{id.String()}, 5)
	block, err := encodeStatus(followStatus{Chain: chain{
		Promotions: slices.Repeat([]promotion{{Nodes: slices.Repeat([]peer.ID{id}, 5), By: id, Signature: signature}}, maxPromotions),
		Recoveries: slices.Repeat([]confirmedRecovery{{
			Recovery{By: id.String(), Kept: five, Lost: five, Signature: signature},
			slices.Repeat([][]byte{make([]byte, 2<<10)}, roles.MaxConfirmations),
		}}, maxRecoveries),
	}})
	require.NoError(t, err)
	_, err = decodeBlock(block)
	require.NoError(t, err)

	for _, element := range []string{"{}", "null"} {
		text := `{"chain":{"recoveries":[` + strings.Repeat(element+",", 40_000) + `{}]}}`
		_, err = decodeBlock(append([]byte{blockStatus}, text...))
		require.Error(t, err, element)
	}
}

func TestYield_StopsVotingPermanently(t *testing.T) {
	_, survivor, _, lost := newSiteWithoutQuorum(t)
	next := survivor.recover(survivor.mustSnapshot(), Recovery{}, workerOp(t, lost[0]), workerOp(t, lost[1]))
	n := lost[0]
	require.NoError(t, Yield(n.config(), next))
	n.restart()
	require.NoError(t, n.SetVoter(true))
	require.False(t, n.Status().Voter)
	n.adopt(survivor)
}

// replaceMaster replaces the only master with next, and stops the old one.
func (s *testSite) replaceMaster(t *testing.T, old, next *testNode) {
	t.Helper()
	waitForVoters := func(on *testNode, voters ...peer.ID) {
		eventually(t, "the voters follow the masters", func() bool {
			_, _ = on.ReconcileVoters(testContext(t), voters, 0) // it may be electing
			return len(on.Voters()) == len(voters)
		})
	}
	s.commit(masterOp(t, next))
	require.NoError(t, next.SetVoter(true))
	waitForVoters(old, old.id(), next.id())
	eventually(t, "the new master commits", func() bool {
		_ = old.TransferLeadership(testContext(t), next.id()) // it may not have caught up yet
		return next.IsCoordinator()
	})
	s.commit(workerOp(t, old))
	waitForVoters(next, next.id())
	old.stop()
}

func TestFollow_NodeThatWasOfflineVerifiesTheMastersThatItMissed(t *testing.T) {
	s := newSite(t, 4, 1).found()
	s.commit(dnsTxn("a", "192.0.2.1", 0).Ops...)
	offline := s.nodes[3]
	offline.stop()
	s.replaceMaster(t, s.nodes[0], s.nodes[1])
	s.replaceMaster(t, s.nodes[1], s.nodes[2])
	offline.restart()
	s.commit(dnsTxn("b", "192.0.2.2", 0).Ops...)
	require.Equal(t, []peer.ID{s.nodes[2].id()}, Masters(offline.View()))
}

func TestAnchor_ExtendsOnlyByGenuineLaterPromotions(t *testing.T) {
	a, _ := newIdentity(t, "a")
	b, _ := newIdentity(t, "b")
	c, _ := newIdentity(t, "c")
	site := Site{ID: "site"}
	own := anchor{Site: site, Index: 10, Masters: []peer.ID{a.ID()}}
	signed := func(by *identity.Identity, p promotion) promotion {
		var err error
		p.By = by.ID()
		p.Signature, err = by.Sign(promotionContext, p.signedBytes())
		require.NoError(t, err)
		return p
	}
	ofB, ofC := promotion{Site: site, After: 10, Nodes: []peer.ID{b.ID()}}, promotion{Site: site, After: 12, Nodes: []peer.ID{c.ID()}}
	masters := func(all ...promotion) []peer.ID { return own.extend(chain{Promotions: all}, nil).masters }
	require.Equal(t, []peer.ID{a.ID(), b.ID(), c.ID()}, masters(signed(a, ofB), signed(b, ofC)))

	earlier, elsewhere, altered := ofB, ofB, signed(a, ofB)
	earlier.After, elsewhere.Site.ID, altered.Nodes = 9, "other", ofC.Nodes
	for name, p := range map[string]promotion{
		"self-signed": signed(b, ofB), "demoted since": signed(a, earlier), "another site": signed(a, elsewhere), "altered": altered,
	} {
		require.Equal(t, own.Masters, masters(p), name)
	}
}

func TestFollow_KeepsAnchorAfterReplicaCorruption(t *testing.T) {
	s := newSite(t, 2, 1).found()
	n := s.addNode("joined")
	site, err := Enrol(testContext(t), n.host, s.coordinator().id(), n.identity, joinerRequest)
	require.NoError(t, err)
	n.join(site)
	s.commit(dnsTxn("a", "192.0.2.1", 0).Ops...)
	eventually(t, "it has saved the masters", func() bool {
		_, err := os.Stat(n.anchorSpare().File)
		return err == nil
	})
	n.stop()
	require.NoError(t, os.WriteFile(filepath.Join(n.dir, "replica.snapshot"), []byte("damaged"), 0o600))
	s.net.Cut(s.nodes[0].id(), n.id())
	for range 2 { // on the second start, no trace of the corruption is left
		n.stop()
		n.restart()
		require.Error(t, n.authorize(testContext(t), s.nodes[1].id()))
		require.Zero(t, n.Index())
	}
	s.net.Heal()
	s.waitForIndex(s.nodes[0].Index())
}

func TestValidate_NodesCannotFillTheLedger(t *testing.T) {
	s := newSite(t, 2, 1).found()
	c, attacker := s.coordinator(), s.nodes[1]
	require.NoError(t, attacker.Enrol(testContext(t), joinerRequest))
	var filler []decisions.Op
	for i := range 3 {
		filler = append(filler, decisions.Op{Key: fmt.Sprint("ballast/", i), Value: make([]byte, decisions.MaxValueSize)})
	}
	state := c.mustSnapshot()
	for n := 0; state.state.Size() <= maxStateSizeForEnrol; n++ {
		for i := range filler {
			filler[i].Key = fmt.Sprint("ballast/", n, "/", i)
		}
		state.state.Apply(state.state.Index()+1, encodeCommand(t, "A", decisions.Txn{ID: decisions.NewTxnID(), Ops: filler}))
	}
	c.recover(state, Recovery{})
	attacker.adopt(c)
	s.coordinator()

	longer := joinerRequest
	longer.Hostname += "-longer"
	require.ErrorIs(t, attacker.Enrol(testContext(t), longer), ErrRefused)
	s.commit(dnsTxn("a", "192.0.2.1", 0).Ops...)
}

// Without a master's signature or a trusted key, no chain can prove a new master.
func FuzzChain(f *testing.F) {
	own := anchor{Site: Site{ID: "site"}, Index: 1, Masters: peerIDs(testGenesis().Masters)}
	by := own.Masters[0].String()
	f.Add([]byte(`{"recoveries":[{"site":"site","generation":4294967301,"by":"` + by + `","signature":"AAAA","confirmations":["U1NIU0lH"]}]}`))
	f.Add([]byte(`{"promotions":[{"site":{"id":"site"},"after":1,"nodes":["` + by + `"],"by":"` + by + `","signature":"AAAA"}]}`))
	f.Fuzz(func(t *testing.T, text []byte) {
		var c chain
		if json.Unmarshal(text, &c) != nil {
			return
		}
		proven := own.extend(c, func(r confirmedRecovery) bool { return r.isConfirmedBy(nil) })
		require.Equal(t, authority{masters: own.Masters}, proven)
	})
}
