package ledger

import (
	"bufio"
	"bytes"
	"encoding/hex"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/wire"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/ledger/replica"
	"github.com/muster-edge/muster/roles"
)

func TestLedgerMessages_MatchWireVectors(t *testing.T) {
	status, err := encodeStatus(followStatus{
		Version: 1, Site: Site{ID: "s", Generation: 2}, Index: 9, Coordinator: "c", Voter: true,
	})
	require.NoError(t, err)
	cmd := encodeCommand(t, "A", decisions.Txn{ID: testID(1)}.If("k", 2).Set("k", []byte("v")))
	var request bytes.Buffer
	require.NoError(t, wire.WriteMessage(&request, followRequest{Version: 1, Site: Site{ID: "s", Generation: 2}, Index: 9}))
	checkVector(t, "wire", map[string]string{
		"follow request":   hex.EncodeToString(request.Bytes()),
		"status block":     hex.EncodeToString(status),
		"commands block":   hex.EncodeToString(encodeCommands([]replica.Command{{Prev: 3, Index: 300, Data: cmd}})),
		"proposal message": hex.EncodeToString(proposalSignedBytes(Site{ID: "s", Generation: 2}, cmd)),
	})
}

func TestProposal_SignatureCoversSiteAuthorAndCommand(t *testing.T) {
	id, _ := newIdentity(t, "a")
	other, _ := newIdentity(t, "b")
	site := Site{ID: "s", Generation: 1}
	txn := decisions.Txn{ID: testID(1)}.Set("k", []byte("v"))
	p, err := signProposal(id, site, txn)
	require.NoError(t, err)
	c, err := p.verify(site)
	require.NoError(t, err)
	require.Equal(t, id.ID(), c.Author)
	for _, s := range []Site{{ID: "s"}, {ID: "s2", Generation: 1}} {
		_, err := p.verify(s)
		require.ErrorIs(t, err, identity.ErrBadSignature)
	}
	forged := proposal{Command: encodeCommand(t, other.ID(), txn), Signature: p.Signature}
	_, err = forged.verify(site)
	require.ErrorIs(t, err, identity.ErrBadSignature)
	forged = proposal{Command: encodeCommand(t, id.ID(), txn.Set("l", nil)), Signature: p.Signature}
	_, err = forged.verify(site)
	require.ErrorIs(t, err, identity.ErrBadSignature)
}

func TestPropose_RefusesUnauthorizedAndMalformedRequests(t *testing.T) {
	s := newSite(t, 2, 1).found()
	c, worker := s.nodes[0], s.nodes[1]
	s.coordinator()
	s.waitForIndex(c.Index())
	_, err := worker.Propose(testContext(t), dnsTxn("a", "10.0.0.1", 0))
	require.ErrorIs(t, err, ErrRefused)
	require.ErrorContains(t, err, "not a master")
	_, err = c.Propose(testContext(t), decisions.Txn{})
	require.ErrorIs(t, err, ErrRefused)

	// A worker that signs in the coordinator's name.
	txn := dnsTxn("a", "10.0.0.1", 0)
	txn.ID = decisions.NewTxnID()
	p, err := signProposal(worker.identity, c.Site(), txn)
	require.NoError(t, err)
	p.Command = encodeCommand(t, c.id(), txn)
	for reason, req := range map[string]proposeRequest{
		"signature":                    {Version: 1, Site: c.Site(), Proposal: p},
		"unsupported proposal version": {Version: 2, Site: c.Site(), Proposal: p},
		"this node belongs to":         {Version: 1, Site: Site{ID: "other"}, Proposal: p},
		"transaction":                  {Version: 1, Site: c.Site()},
	} {
		v, err := worker.send(testContext(t), c.id(), req)
		require.NoError(t, err)
		require.Equal(t, statusRefused, v.Status)
		require.Contains(t, v.Reason, reason)
	}
	var v proposeResponse
	require.Error(t, call(testContext(t), worker.host, c.id(), protocolPropose, strings.Repeat("x", 512<<10), &v))
	require.Len(t, c.List(""), 2)
}

func TestOpen_ValidatesLedgerMetadata(t *testing.T) {
	s := newSite(t, 2, 1).found()
	n := s.nodes[1]
	_, err := Open(n.config())
	require.ErrorContains(t, err, "in use")
	n.stop()
	path := filepath.Join(n.dir, metaFile)
	good, err := os.ReadFile(path)
	require.NoError(t, err)
	for _, bad := range []string{
		"", "{", `{"version":1}`, strings.Replace(string(good), `"version":1`, `"version":9`, 1),
		strings.Replace(string(good), n.id().String(), s.nodes[0].id().String(), 1),
	} {
		require.NoError(t, metaSpare(n.dir).Write([]byte(bad)))
		_, err := Open(n.config())
		var corrupt *durable.CorruptError
		require.ErrorAs(t, err, &corrupt)
		require.Equal(t, path, corrupt.File)
	}
	require.NoError(t, metaSpare(n.dir).Write(good))
	_, err = Join(n.config(), Site{ID: "other"})
	require.ErrorContains(t, err, "holds")
	_, err = Join(n.config(), Site{})
	require.Error(t, err)
	outsider := s.addNode("stranger")
	_, err = Found(outsider.config(), s.cert)
	require.ErrorContains(t, err, "not one of the site's initial members")
}

func FuzzDecodeBlock(f *testing.F) {
	status, _ := encodeStatus(followStatus{Version: 1})
	f.Add(status)
	cmd := encodeCommand(f, "A", decisions.Txn{ID: testID(1)}.Set("k1", []byte{1}))
	f.Add(encodeCommands([]replica.Command{{Prev: 0, Index: 1, Data: cmd}}))
	f.Add([]byte{blockState, 1})
	f.Fuzz(func(t *testing.T, b []byte) {
		d, err := decodeBlock(b)
		if err == nil && d.commands != nil {
			require.Equal(t, b, encodeCommands(d.commands))
		}
	})
}

func FuzzReadMessage(f *testing.F) {
	var b bytes.Buffer
	_ = wire.WriteMessage(&b, proposeRequest{Version: 1, Proposal: proposal{Command: []byte{1}}})
	f.Add(b.Bytes())
	f.Add([]byte{0xff, 0xff, 0xff, 0xff, 0x0f})
	f.Fuzz(func(t *testing.T, b []byte) {
		var req proposeRequest
		if wire.ReadMessage(bufio.NewReader(bytes.NewReader(b)), maxMessageSize, &req) != nil {
			return
		}
		_, err := req.Proposal.verify(req.Site)
		require.Error(t, err)
	})
}

func FuzzRecords(f *testing.F) {
	f.Add(roles.KeyEpoch, []byte(`{"n":1}`))
	f.Add(roles.KeyCounter, []byte(`{"next":1}`))
	f.Add(roles.KeyRollout, []byte(`{"leases":{"x":{"fence":1,"kind":"reboot"}}}`))
	f.Add(roles.PrefixSecret+roles.SecretAgentToken, []byte(`{"to":[]}`))
	f.Add(roles.PrefixDNS+"a", []byte(`{"a":["10.0.0.1"]}`))
	f.Add(roles.KeyMerge, []byte(`{"site":"a","into":"b","manual":true,"signatures":{"x":"AA=="}}`))
	f.Add(roles.MergedKey("a"), []byte(`{"site":"a","into":"b"}`))
	f.Add(roles.UserKey("a"), []byte(`{"name":"anna","level":"viewer","ttl_steps":2,"added_by":"b"}`))
	g, _ := json.Marshal(testGenesis())
	view := decisions.NewView(1, roles.Entry{Key: roles.KeyGenesis, Value: g, Index: 1})
	author := Masters(view)[0]
	f.Fuzz(func(t *testing.T, key string, value []byte) {
		kept, err := validateCommand(view, author, decisions.Command{Author: author, Txn: decisions.Txn{}.Set(key, value)})
		if err != nil {
			require.ErrorIs(t, err, ErrRefused)
			return
		}
		again, err := validateCommand(view, author, decisions.Command{Author: author, Txn: kept})
		require.NoError(t, err)
		require.Equal(t, kept, again)
	})
}
