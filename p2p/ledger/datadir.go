package ledger

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/muster-edge/muster/p2p/ledger/generations"
	"github.com/muster-edge/muster/p2p/ledger/replica"
)

const generationPrefix = "generation-"

// dataDir returns the directory for the replica and Raft state of a ledger generation (each disaster recovery starts a
// new generation). Because the directories are separate, switching takes a single rename of ledger.json, and the old
// Raft state is never read again.
func dataDir(dir string, s Site) string {
	if s.Generation == 0 {
		return dir
	}
	return filepath.Join(dir, generationPrefix+generations.Format(s.Generation))
}

// hasData reports whether dir has the replica of any generation.
func hasData(dir string) bool {
	later, _ := filepath.Glob(filepath.Join(dir, generationPrefix+"*")) // the pattern is valid
	return slices.ContainsFunc(append(later, dir), replica.Exists)
}

// removeUncommittedGenerations cleans up after an interrupted recovery or adoption. It removes the directories of
// generations that ledger.json never referenced.
func removeUncommittedGenerations(dir string, current uint64) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return fmt.Errorf("clean up unfinished generations: %w", err)
	}
	for _, e := range entries {
		name, prefixed := strings.CutPrefix(e.Name(), generationPrefix)
		number, _, hasNonce := strings.Cut(name, "-")
		n, err := strconv.ParseUint(number, 10, 32)
		if isGeneration := prefixed && hasNonce && err == nil; !isGeneration || n <= generations.Number(current) {
			continue
		}
		if err := os.RemoveAll(filepath.Join(dir, e.Name())); err != nil {
			return fmt.Errorf("clean up unfinished generations: %w", err)
		}
	}
	return nil
}
