package tiebreaker

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/witness"
	"github.com/muster-edge/muster/roles"
)

// WitnessLocator tracks the address at which this master reaches the witness. The ledger records an address, but a
// master that has lost its peer needs the witness to change the ledger. So it also tries the addresses that an admin
// gave to this node. That is safe because the client verifies the witness's key.
//
// Once both masters are online, the coordinator replaces the vote at the policy's address. A copy of the witness that was
// left running at an old address does not have that vote. WitnessLocator is safe for concurrent use.
type WitnessLocator struct {
	controller.Env

	Path     string // of the state file
	Identity *identity.Identity
	// Configured is p2p.witness of this node's configuration.
	Configured string

	mu      sync.Mutex
	state   *locatorState // nil until it is loaded
	unsaved bool          // the last write failed
}

// locatorState is the content of the file at [WitnessLocator.Path].
type locatorState struct {
	// Address is where vote number Vote last responded. It is empty if that is the address in the vote's record.
	Vote    int    `json:"vote,omitempty"`
	Address string `json:"address,omitempty"`
	// Requested is a witness spec that was accepted while there was no quorum. It will be written
	// to the policy later, provided that the policy's witness still equals Replaces.
	Requested string `json:"requested,omitempty"`
	Replaces  string `json:"replaces,omitempty"`
}

// maxLocatorStateSize limits the state file, in bytes.
const maxLocatorStateSize = 4 << 10

// Move accepts a new address for the witness of the current vote, without quorum. It fails unless the witness responds
// there with its key and has the vote.
func (l *WitnessLocator) Move(ctx context.Context, s *site.Snapshot, line string) error {
	vote := s.State.Tiebreaker
	if !vote.IsStoredOn(line) {
		return errors.New("this witness does not store the site's tiebreaker")
	}
	spec, err := witness.ParseSpec(line)
	if err != nil {
		return err
	}
	_, credential, err := credentialFor(*vote, l.Identity)
	if err != nil {
		return err
	}
	client := witness.NewClient(spec, credential)
	defer client.Close()
	if err := probeVote(ctx, client); err != nil {
		return err
	}
	defer l.Changed() // the address takes effect even if the disk is full
	return l.update(func(state *locatorState) { state.Requested, state.Replaces = spec.String(), s.State.Policy.Witness })
}

// probeVote returns an error unless the witness has a valid state for the client's vote. It changes nothing.
func probeVote(ctx context.Context, client *witness.Client) error {
	ctx, cancel := context.WithTimeout(ctx, witnessTimeout)
	defer cancel()
	resp, err := client.Do(ctx, witness.Request{Op: witness.OpPreVote})
	if err == nil && resp.Invalid {
		return errors.New("the witness's vote state is corrupt or was rolled back")
	}
	return err
}

// address returns the address to use for a vote.
func (l *WitnessLocator) address(vote roles.Tiebreaker) string {
	if state := l.load(); state.Address != "" && state.Vote == vote.N {
		return state.Address
	}
	return vote.WitnessAddress()
}

// candidates returns the addresses at which the witness of a vote may be, most authoritative first.
func (l *WitnessLocator) candidates(s *site.Snapshot, vote roles.Tiebreaker) (all []string) {
	add := func(address string) {
		if !slices.Contains(all, address) {
			all = append(all, address)
		}
	}
	addSpecs := func(lines ...string) {
		for _, line := range lines {
			if spec, err := witness.ParseSpec(line); err == nil && roles.SameWitness(line, vote.Witness) {
				add(spec.Address)
			}
		}
	}
	addSpecs(l.load().Requested, s.State.Policy.Witness)
	add(l.address(vote))
	addSpecs(vote.Witness, l.Configured)
	return all
}

// use records the address to use for a vote. The choice survives a restart.
func (l *WitnessLocator) use(vote roles.Tiebreaker, address string) error {
	return l.update(func(state *locatorState) {
		state.Vote, state.Address = vote.N, address
		if address == vote.WitnessAddress() {
			state.Vote, state.Address = 0, ""
		}
	})
}

// commitRequest writes the spec that Move accepted to the policy, once there is quorum. A later change of the policy's
// witness supersedes it.
func (l *WitnessLocator) commitRequest(ctx context.Context, s *site.Snapshot, hasQuorum bool) error {
	request := l.load()
	if request.Requested == "" {
		return nil
	}
	if request.Replaces == s.State.Policy.Witness && s.IsMaster() {
		if !hasQuorum {
			return nil
		}
		txn, err := member.PolicyTxn(s.View, map[string]any{"witness": request.Requested})
		if err == nil {
			_, err = l.Ledger.Propose(ctx, txn)
		}
		if errors.Is(err, ledger.ErrConflict) || errors.Is(err, ledger.ErrNoQuorum) {
			return nil // the next run retries
		}
		if err != nil {
			return fmt.Errorf("write the witness's new address to the policy: %w", err)
		}
	}
	return l.update(func(state *locatorState) {
		if state.Requested == request.Requested { // Move may have accepted another one
			state.Requested, state.Replaces = "", ""
		}
	})
}

// check reports a witness that responds at another address than the policy's.
func (l *WitnessLocator) check(s *site.Snapshot, vote roles.Tiebreaker) condition.Condition {
	policy, err := witness.ParseSpec(s.State.Policy.Witness)
	switch address := l.address(vote); {
	case err != nil, !vote.IsStoredOn(s.State.Policy.Witness), address == policy.Address:
		return condition.Condition{}
	case l.load().Replaces == s.State.Policy.Witness:
		return condition.TypeTiebreakerDegraded.Warning(
			"This master uses the witness at {address}. The policy is updated once the ledger has quorum.", "address", address)
	default:
		return condition.WitnessAddressOutdated.New("address", address, "recorded", policy.Address)
	}
}

func (l *WitnessLocator) load() locatorState {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.loadLocked()
}

// loadLocked treats an unreadable file as empty, which leaves the addresses in the ledger and the configuration.
func (l *WitnessLocator) loadLocked() locatorState {
	if l.state == nil {
		l.state = &locatorState{}
		text, err := durable.ReadFileLimit(l.Path, maxLocatorStateSize)
		if err != nil || json.Unmarshal(text, l.state) != nil {
			l.state = &locatorState{}
		}
	}
	return *l.state
}

// update changes the state and saves it. The change takes effect even if the write fails.
func (l *WitnessLocator) update(change func(*locatorState)) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	before := l.loadLocked()
	if change(l.state); *l.state == before && !l.unsaved {
		return nil
	}
	err := durable.WriteJSON(l.Path, l.state)
	if l.unsaved = err != nil; err != nil {
		return fmt.Errorf("cannot save the witness's address, so it will be lost at the next restart: %w", err)
	}
	return nil
}
