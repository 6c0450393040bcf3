package checks

import (
	"context"
	"fmt"
	"time"

	"github.com/muster-edge/muster/internal/host"
	"github.com/muster-edge/muster/node/site"
)

const (
	// lowMemoryDivisor is the part of a machine's memory below which Linux begins to drop the programs that run, and to read
	// them from the disk again.
	lowMemoryDivisor = 16
	// lowMemoryGracePeriod is for how long that has to last: a pod that starts may need much for a moment.
	lowMemoryGracePeriod = 5 * time.Minute
)

// Memory says when this machine has too little of it, as a board with 1 GB has for a master of K3s.
type Memory struct {
	// Read returns what there is, and what programs could still have of it, in bytes.
	Read func() (total, free uint64)

	lowSince time.Time // since when, zero if it is not
}

// Run looks at the memory.
func (m *Memory) Run(_ context.Context, s *site.Snapshot) ([]string, error) {
	total, free := m.Read()
	switch {
	case free >= total/lowMemoryDivisor:
		m.lowSince = time.Time{}
	case m.lowSince.IsZero():
		m.lowSince = time.Now()
	}
	if m.lowSince.IsZero() || time.Since(m.lowSince) < lowMemoryGracePeriod {
		return nil, nil
	}
	advice := "let fewer pods run here"
	if s.State.Policy.Kubernetes && s.State.Roles[s.Self].IsMaster() {
		advice = "give the master's place to a machine with 2 GiB or more"
	}
	return []string{fmt.Sprintf("this machine is short of memory: of %d MiB, %d are free. Programs hang or are ended: %s",
		total>>20, free>>20, advice)}, nil
}

// ReadMemory is Memory.Read for this machine; zeros if the kernel does not say.
func ReadMemory() (total, free uint64) { return host.Memory("/") }
