package rollout

import "github.com/muster-edge/muster/api/condition"

// HaltError rejects a target whose rollout would halt immediately.
type HaltError struct {
	Reason condition.List
	Names  condition.Names
}

func (e *HaltError) Error() string { return e.Reason.Explain(e.Names).Paragraph() }
