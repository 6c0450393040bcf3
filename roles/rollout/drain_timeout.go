package rollout

import (
	"cmp"
	"time"
)

// DrainTimeout is upgrade.drain_timeout. It limits a drain's wait for pods to leave and for PodDisruptionBudgets to allow
// that. Pods that a budget held up get as long again to terminate. The zero value is the default.
type DrainTimeout time.Duration

// DrainTimeoutOff waits as long as the default does, but never overrides a budget.
const DrainTimeoutOff DrainTimeout = -1

// defaultDrainTimeout exceeds a pod's default grace period.
const defaultDrainTimeout = 2 * time.Minute

// Limit returns the duration of each wait.
func (t DrainTimeout) Limit() time.Duration {
	return cmp.Or(max(time.Duration(t), 0), defaultDrainTimeout)
}

// String returns the value as in the configuration.
func (t DrainTimeout) String() string {
	if t == DrainTimeoutOff {
		return "off"
	}
	return t.Limit().String()
}

// beginTimeout returns how long a lease holder has to begin its restart. A node with a full disk never sees its lease.
func (s *Input) beginTimeout() time.Duration { return preparationTimeout + 2*s.DrainTimeout.Limit() }
