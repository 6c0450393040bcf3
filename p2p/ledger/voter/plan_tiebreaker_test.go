package voter

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/identity/identitytest"
)

// Masters are letters and tiebreakers are digits: "AB1" is two masters and the first tiebreaker.
const masterNames = "ABCDE"

// runPlan applies planned steps until none is left, and returns each intermediate set of voters. Lower-case letters are
// unreachable masters.
func runPlan(t *testing.T, from, masters string, tb Candidate) string {
	t.Helper()
	server := map[string]raft.Server{}
	for i, letter := range masterNames {
		server[string(letter)] = raft.Server{ID: ServerID(identitytest.PeerID(t, i), "1")}
	}
	for n := 1; n <= 2; n++ {
		server[fmt.Sprint(n)] = raft.Server{ID: tiebreakerID(n)}
	}
	unreachable := map[raft.ServerID]time.Time{}
	var servers []raft.Server
	for _, letter := range from {
		s := server[string(unicode.ToUpper(letter))]
		if unicode.IsLower(letter) {
			unreachable[s.ID] = time.Time{}
		}
		servers = append(servers, s)
	}
	var candidates []Candidate
	for _, letter := range masters {
		s := server[string(letter)]
		id, _ := PeerOf(s.ID)
		candidates = append(candidates, Candidate{ID: id, Server: s.ID, CaughtUp: true})
	}
	steps := []string{from}
	for range 20 {
		step := Plan(servers, server["A"].ID, candidates, unreachable, tb)
		i := slices.IndexFunc(servers, func(s raft.Server) bool { return s.ID == step.Server })
		switch step.Action {
		case NoChange:
			for _, reason := range step.Waiting {
				steps = append(steps, reason.Name())
			}
			return strings.Join(steps, " ")
		case AddNonvoter:
			servers = append(servers, raft.Server{ID: step.Server, Suffrage: raft.Nonvoter})
			continue
		case Promote:
			servers[i].Suffrage = raft.Voter
		case Remove:
			votes := servers[i].Suffrage == raft.Voter
			if servers = slices.Delete(servers, i, i+1); !votes {
				continue
			}
		}
		now := ""
		for _, letter := range masterNames + "12" {
			s := server[string(letter)]
			if !slices.ContainsFunc(servers, func(o raft.Server) bool { return o.ID == s.ID && o.Suffrage == raft.Voter }) {
				continue
			}
			if _, missing := unreachable[s.ID]; missing {
				letter = unicode.ToLower(letter)
			}
			now += string(letter)
		}
		steps = append(steps, now)
	}
	t.Fatalf("the voter set did not converge: %v", steps)
	return ""
}

func TestVoterPlan_UsesTiebreakerOnlyForTwoMasters(t *testing.T) {
	first, second := Candidate{Server: tiebreakerID(1), CaughtUp: true}, Candidate{Server: tiebreakerID(2), CaughtUp: true}
	silent, none := Candidate{Server: tiebreakerID(1)}, Candidate{}
	for _, c := range []struct {
		name          string
		from, masters string
		tiebreaker    Candidate
		want          string
	}{
		{"one becomes two", "A", "AB", first, "A A1 AB1"},
		{"one becomes two, and the witness is silent", "A", "AB", silent, "A VoterAwaitsTiebreaker"},
		{"two founded without a third", "AB", "AB", first, "AB AB1"},
		{"two become three", "AB1", "ABC", first, "AB1 ABC1"},
		{"three retire the tiebreaker", "ABC1", "ABC", none, "ABC1 ABC"},
		{"two of three retire it", "AbC1", "ABC", none, "AbC1 AbC"},
		{"the third is demoted while one of the pair is lost", "AbC1", "AB", first, "AbC1 Ab1"},
		{"no fourth votes beside it", "ABC1", "ABCD", first, "ABC1 VoterAwaitsTiebreaker"},
		{"three become two", "ABC", "AB", none, "ABC AB"},
		{"three get no tiebreaker", "ABC", "ABC", first, "ABC"},
		{"two become one", "AB1", "A", first, "AB1 A1"},
		{"two become one, and the witness is silent", "AB1", "A", silent, "AB1 VoterStillRequired"},
		{"two become one without the tiebreaker", "AB1", "A", none, "AB1 AB A"},
		{"one of two is lost", "Ab1", "AB", first, "Ab1"},
		{"a lone survivor", "Ab1", "A", silent, "Ab1 A1"},
		{"a lone survivor retires the tiebreaker", "Ab1", "A", none, "Ab1 A1 A"},
		{"another witness", "AB1", "AB", second, "AB1 AB AB2"},
		{"another witness, and one master is offline", "Ab1", "AB", second, "Ab1"},
		{"a retiring tiebreaker counts while one master is offline", "Ab1", "AB", none, "Ab1"},
		{"one becomes three", "A", "ABC", none, "A AB ABC"},
	} {
		require.Equal(t, c.want, runPlan(t, c.from, c.masters, c.tiebreaker), c.name)
	}
}
