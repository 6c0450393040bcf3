package founding

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/repair"
)

const (
	stateFile    = "founding.json"
	stateVersion = 1
)

// diskState is the state that must be persisted before any message is sent.
type diskState struct {
	Version  int            `json:"version"`
	Attempts []attemptState `json:"attempts,omitempty"`
	outcomes
}

// outcomes records the results of attempts permanently.
type outcomes struct {
	Founded *Certificate  `json:"founded,omitempty"`
	Aborted []abortedSite `json:"aborted,omitempty"`
	Proofs  []abortProof  `json:"proofs,omitempty"`
	// Abandoned lists the attempts that a user withdrew this node from.
	Abandoned []string `json:"abandoned,omitempty"`
}

type abortedSite struct {
	Site   string `json:"site"`
	Ballot Ballot `json:"ballot"`
}

// attemptState is the persistent state of an undecided attempt: this node's promise and, on a master, its acceptor
// state.
type attemptState struct {
	Genesis   Genesis     `json:"genesis"`
	Promise   *Promise    `json:"promise,omitempty"`
	Prepared  Ballot      `json:"prepared"`
	Accepted  *acceptance `json:"accepted,omitempty"`
	LastRound uint64      `json:"last_round,omitempty"` // this node's last round; ballots are never reused
}

// readState loads the state file. The loss of both copies is an error, because a promise or vote must never be forgotten.
func readState(path string) (diskState, error) {
	var state diskState
	err := repair.SpareOf(path).ReadJSON(&state)
	if errors.Is(err, fs.ErrNotExist) {
		return state, nil
	}
	if err == nil && state.Version != stateVersion {
		err = durable.AsCorrupt(path, fmt.Errorf("unsupported version %d, expected %d", state.Version, stateVersion))
	}
	if err != nil {
		return state, fmt.Errorf("read bootstrap state: %w", err)
	}
	return state, nil
}

func writeState(path string, encoded []byte) error {
	return repair.SpareOf(path).Write(encoded)
}

// repairFiles restores a damaged copy of each file from the other. If both are damaged, a member starts afresh: it
// takes part in no other bootstrap, so it can break no promise.
func repairFiles(cfg Config) (err error) {
	isMember := cfg.Propose == nil
	for _, name := range []string{stateFile, incarnationFile} {
		file := repair.SpareOf(filepath.Join(cfg.Dir, name))
		failure := file.Heal(cfg.Repairs)
		if _, lost := file.Read(); isMember && durable.IsCorrupt(lost) {
			failure = file.Discard(cfg.Repairs, lost)
		}
		err = errors.Join(err, failure)
	}
	return err
}

// CopyState copies the founding state, if any, from one ledger directory to another.
func CopyState(from, to string) error {
	state, err := repair.SpareOf(filepath.Join(from, stateFile)).Read()
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return writeState(filepath.Join(to, stateFile), state)
}
