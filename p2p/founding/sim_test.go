package founding

import (
	"bytes"
	"cmp"
	"crypto/ed25519"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"testing"

	libp2pcrypto "github.com/libp2p/go-libp2p/core/crypto"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"
)

var simTicks = tickTimeouts{Retry: 2, Reply: 4, Hold: 10, Propose: 4, Stagger: 6, Abort: 12, Stall: 30}

// simIDs are deterministic, sorted peer IDs. The test vectors depend on the first six, so later ones must sort last.
var simIDs = func() []string {
	var ids []string
	for n := byte(1); n != 0 && len(ids) < len(largeSite); n++ {
		key, err := libp2pcrypto.UnmarshalEd25519PrivateKey(ed25519.NewKeyFromSeed(bytes.Repeat([]byte{n},
			ed25519.SeedSize)))
		if err != nil {
			panic(err)
		}
		id, err := peer.IDFromPrivateKey(key)
		if err != nil {
			panic(err)
		}
		if len(ids) < 6 || id.String() > ids[5] {
			ids = append(ids, id.String())
			slices.Sort(ids)
		}
	}
	return ids
}()

func simName(id string) string { return string(rune('A' + slices.Index(simIDs, id))) }

func simID(name string) string { return simIDs[name[0]-'A'] }

// simSign is a fast fake for Ed25519, because the tests bootstrap thousands of sites.
func simSign(id string) func(string, []byte) ([]byte, error) {
	return func(context string, msg []byte) ([]byte, error) {
		return fmt.Appendf(nil, "%s|%s|%x", id, context, msg), nil
	}
}

func simVerify(id peer.ID, context string, msg, sig []byte) error {
	if string(sig) != fmt.Sprintf("%s|%s|%x", id, context, msg) {
		return fmt.Errorf("bad signature")
	}
	return nil
}

// sim simulates nodes that bootstrap a site on a LAN. A node's disk is the JSON of its last persisted state.
type sim struct {
	t           require.TestingT
	nodes       map[string]*machine // the running ones
	disks       map[string][]byte
	views       map[string][]string // node -> founders that it would propose
	masters     int
	minFounders int // 0 requires a node's whole view
	inFlight    []simEnvelope
	cut         func(from, to string) bool
	attempts    int
	log         io.Writer

	// History for checkInvariants.
	founded    map[string]Certificate // site -> certificate
	aborted    map[string]bool
	promisedTo map[string]string // founder -> record that it is bound to
}

type simEnvelope struct {
	from, to string
	raw      []byte
}

func newSim(t require.TestingT, names string) *sim {
	s := &sim{
		t: t, nodes: map[string]*machine{}, disks: map[string][]byte{}, views: map[string][]string{}, masters: 3,
		cut: func(string, string) bool { return false }, log: io.Discard,
		founded: map[string]Certificate{}, aborted: map[string]bool{}, promisedTo: map[string]string{},
	}
	for _, n := range names {
		s.start(string(n))
	}
	for _, n := range names {
		s.views[string(n)] = strings.Split(names, "")
	}
	return s
}

func (s *sim) start(name string) {
	var state diskState
	if raw := s.disks[name]; raw != nil {
		require.NoError(s.t, json.Unmarshal(raw, &state))
	}
	id := simID(name)
	s.nodes[name] = newMachine(machineConfig{
		Self: id, Incarnation: fmt.Sprintf("%016x", name[0]), Sign: simSign(id), Verify: simVerify, Ticks: simTicks,
	}, state)
}

func (s *sim) kill(name string) { delete(s.nodes, name) }

func (s *sim) alive(name string) (ids []string) {
	for other := range s.nodes {
		if !s.cut(name, other) {
			ids = append(ids, simID(other))
		}
	}
	return ids
}

func (s *sim) offer(name string) *Genesis {
	var founders []string
	present := s.nodes[name].discovery.present()
	for _, v := range s.views[name] {
		if s.nodes[v] != nil && !s.cut(name, v) && (present == nil || slices.Contains(present, simID(v))) {
			founders = append(founders, simID(v))
		}
	}
	if len(founders) < max(2, cmp.Or(s.minFounders, len(s.views[name]))) {
		return nil
	}
	slices.Sort(founders)
	s.attempts++
	n := min(s.masters, (len(founders)-1)|1)
	return &Genesis{
		Version: 1, Site: fmt.Sprintf("%016x", s.attempts), Founders: founders, Masters: founders[:n],
		Range: "10.1.0.0/16", Proposer: simID(name),
	}
}

func (s *sim) tick(name string) {
	if m := s.nodes[name]; m != nil {
		m.Tick(s.alive(name), s.offer(name))
		s.execute(name, -1)
	}
}

// propose runs a node's roll call until it has promised to its own offer.
func (s *sim) propose(name string) {
	s.tick(name)
	for s.nodes[name].attempts.promised() == nil {
		s.deliver(0, false, -1)
	}
}

// execute persists a node's output and sends its messages. If crashAfter is not negative, the node loses power after
// that many messages.
func (s *sim) execute(name string, crashAfter int) {
	m := s.nodes[name]
	out := m.Output()
	require.NoError(s.t, out.Err)
	if out.State != nil {
		raw, err := json.Marshal(out.State)
		require.NoError(s.t, err)
		s.disks[name] = raw
		s.checkInvariants(name, *out.State)
	}
	for i, env := range out.Send {
		if i == crashAfter {
			break
		}
		require.NoError(s.t, env.Message.validate())
		raw, err := encodeMessage(env.Message)
		require.NoError(s.t, err)
		s.inFlight = append(s.inFlight, simEnvelope{name, simName(env.Peer), raw})
	}
	if crashAfter >= 0 {
		fmt.Fprintf(s.log, "%s loses power\n", name)
		s.kill(name)
	}
}

// deliver delivers the ith message in flight. keep leaves a duplicate in flight.
func (s *sim) deliver(i int, keep bool, crashAfter int) {
	env := s.inFlight[i]
	if !keep {
		s.inFlight = slices.Delete(s.inFlight, i, i+1)
	}
	m := s.nodes[env.to]
	if m == nil || s.cut(env.from, env.to) {
		return
	}
	msg, err := decodeMessage(env.raw)
	require.NoError(s.t, err)
	fmt.Fprintf(s.log, "%s -> %s %s\n", env.from, env.to, describe(msg))
	m.Step(simID(env.from), msg)
	s.execute(env.to, crashAfter)
}

// runRounds ticks all nodes and delivers all messages, the given number of times.
func (s *sim) runRounds(rounds int) {
	for range rounds {
		for _, name := range slices.Sorted(maps.Keys(s.nodes)) {
			s.tick(name)
		}
		for len(s.inFlight) > 0 {
			s.deliver(0, false, -1)
		}
	}
}

// checkInvariants checks the safety properties after every disk write.
func (s *sim) checkInvariants(name string, state diskState) {
	id := simID(name)
	for _, a := range state.Proofs {
		require.NoError(s.t, a.verify(simVerify))
		require.NotContains(s.t, s.founded, a.Genesis.Site, "a founded site was aborted")
		s.aborted[a.Genesis.Site] = true
	}
	bound := ""
	for _, a := range state.Attempts {
		if a.Promise != nil {
			require.Empty(s.t, bound, "two live promises at once")
			bound = a.Genesis.Site
		}
	}
	if c := state.Founded; c != nil {
		require.NoError(s.t, c.verify(simVerify))
		require.Empty(s.t, bound, "a member has a live promise")
		require.NotContains(s.t, s.aborted, c.Genesis.Site, "an aborted site was founded")
		for site, other := range s.founded {
			if site == c.Genesis.Site {
				require.Equal(s.t, other.Genesis.Digest(), c.Genesis.Digest())
				require.Equal(s.t, other.Promises, c.Promises, "all nodes derive the same configuration")
				continue
			}
			for _, f := range c.Genesis.Founders {
				require.False(s.t, other.Genesis.IsFounder(f), "%s is a founder of two sites", simName(f))
			}
		}
		s.founded[c.Genesis.Site] = *c
		bound = c.Genesis.Site
	}
	if before := s.promisedTo[id]; before != "" && before != bound {
		require.True(s.t, slices.Contains(state.Abandoned, before) || s.aborted[before],
			"%s dropped its promise to %s, which was not aborted", name, before)
	}
	s.promisedTo[id] = bound
}

func describe(m message) string {
	name := func(id string) string {
		if id == "" {
			return ""
		}
		return " by " + simName(id)
	}
	names := func(ids []string) (out string) {
		for _, id := range ids {
			out += simName(id)
		}
		return out
	}
	site := strings.TrimLeft(m.Site, "0")
	value := func(commit bool) string {
		if commit {
			return "commit"
		}
		return "abort"
	}
	ballot := fmt.Sprintf("ballot %d%s", m.Ballot.Round, name(m.Ballot.By))
	switch m.Kind {
	case kindPromiseRequest:
		return fmt.Sprintf("ask: site %s, founders %s, masters %s",
			site, names(m.Genesis.Founders), names(m.Genesis.Masters))
	case kindRollReply:
		if m.BusyWith == "" {
			return "here, free"
		}
		return "here, busy" + name(m.BusyWith)
	case kindRefused:
		reason := m.Reason
		for _, id := range simIDs {
			reason = strings.ReplaceAll(reason, id, simName(id))
		}
		return fmt.Sprintf("refused: site %s: %s", site, reason)
	case kindPrepare, kindPreempted:
		return fmt.Sprintf("%s: site %s, %s", m.Kind, site, ballot)
	case kindPrepared:
		if m.Accepted == nil {
			return fmt.Sprintf("prepared: site %s, %s, no vote yet", site, ballot)
		}
		return fmt.Sprintf("prepared: site %s, %s, voted %s on ballot %d%s",
			site, ballot, value(m.Accepted.Commit), m.Accepted.Ballot.Round, name(m.Accepted.Ballot.By))
	case kindAccept:
		return fmt.Sprintf("accept: site %s, %s, %s", site, ballot, value(m.Accepted.Commit))
	case kindVoted:
		return fmt.Sprintf("voted: site %s, ballot %d%s, %s",
			site, m.Vote.Ballot.Round, name(m.Vote.Ballot.By), value(m.Vote.Commit))
	case kindFounded:
		return fmt.Sprintf("founded: site %s, %d promises, %d votes",
			site, len(m.Certificate.Promises), len(m.Certificate.Votes))
	case kindAborted:
		return fmt.Sprintf("aborted: site %s, %d votes", site, len(m.Abort.Votes))
	}
	return fmt.Sprintf("%s: site %s", m.Kind, site)
}

func (s *sim) requireOneSite(t *testing.T, names string) Certificate {
	t.Helper()
	require.Len(t, s.founded, 1)
	var c Certificate
	for _, c = range s.founded {
	}
	for _, n := range names {
		got, ok := s.nodes[string(n)].Founded()
		require.True(t, ok, "%c has no certificate for the site: %v", n, s.nodes[string(n)].WaitReasons(nil))
		require.Equal(t, c.Genesis.Site, got.Genesis.Site)
	}
	return c
}
