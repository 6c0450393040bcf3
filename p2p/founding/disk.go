package founding

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/muster-edge/muster/internal/durable"
)

const (
	stateFile    = "founding.json"
	stateVersion = 1
)

// diskState is what has to be on disk before a message leaves.
type diskState struct {
	Version  int            `json:"version"`
	Attempts []attemptState `json:"attempts,omitempty"`
	outcomes
}

// outcomes are what became of attempts. They are on the disk for good.
type outcomes struct {
	Founded *Certificate  `json:"founded,omitempty"`
	Aborted []abortedSite `json:"aborted,omitempty"`
	Proofs  []abortProof  `json:"proofs,omitempty"`
	// Abandoned are the attempts that an operator took this node out of.
	Abandoned []string `json:"abandoned,omitempty"`
}

type abortedSite struct {
	Site   string `json:"site"`
	Ballot Ballot `json:"ballot"`
}

// attemptState is one undecided record: this node's promise to it, and its
// voice as one of the masters.
type attemptState struct {
	Genesis   Genesis     `json:"genesis"`
	Promise   *Promise    `json:"promise,omitempty"`
	Prepared  Ballot      `json:"prepared"`
	Accepted  *acceptance `json:"accepted,omitempty"`
	LastRound uint64      `json:"last_round,omitempty"` // last round of our own: a ballot is used once
}

// readState refuses a damaged file: a promise or vote that was given must not be forgotten (history S5).
func readState(path string) (diskState, error) {
	var state diskState
	corrupt := func(reason string) error {
		return fmt.Errorf("read founding: %w", &durable.CorruptError{File: path, Reason: reason})
	}
	raw, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return state, nil
	}
	if err == nil {
		err = json.Unmarshal(raw, &state)
	}
	if err != nil {
		return state, corrupt(err.Error())
	}
	if state.Version != stateVersion {
		return state, corrupt(fmt.Sprintf("version %d, this node knows %d", state.Version, stateVersion))
	}
	return state, nil
}

// CopyState copies what this node knows of its founding, if anything, from one ledger's directory into another's.
func CopyState(from, to string) error {
	raw, err := os.ReadFile(filepath.Join(from, stateFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return durable.WriteFile(filepath.Join(to, stateFile), raw, 0o600)
}
