package rollout

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
)

// Author is who wants to change a State.
type Author struct {
	ID string
	// Master may choose what the site runs, and Coordinator who restarts.
	Master, Coordinator bool
}

// Check returns why the author may not make after of before, or nil. Whoever is root on one stolen worker must not
// choose everybody's system: a worker only says that it restarts in its turn, and that it stays as it is.
func Check(before, after State, by Author) error {
	if after.Fence < before.Fence {
		return fmt.Errorf("lease %d cannot follow lease %d", after.Fence, before.Fence)
	}
	if by.Coordinator {
		return nil
	}
	own := before
	if lease := after.Leases[by.ID]; lease.Started {
		own = Apply(own, BeginRestart{ID: by.ID, Fence: lease.Fence})
	}
	if !maps.Equal(own.Leases, after.Leases) || own.Fence != after.Fence {
		return errors.New("only the coordinator says who may restart, and only who may says that it does")
	}
	if by.Master {
		return nil
	}
	if hold, held := after.Holds[by.ID]; held && jsonSize(hold.Reason) <= MaxReasonLength {
		own = Apply(own, Hold{ID: by.ID, HoldInfo: hold})
	}
	if size := own.holdsSize(); size > before.holdsSize() && size > maxWorkerHoldsSize {
		return errors.New("too many nodes are held. Run `muster rollout resume NODE` for some of them")
	}
	expected, err := json.Marshal(own)
	if err != nil {
		return err
	}
	proposed, err := json.Marshal(after)
	if err != nil {
		return err
	}
	if !bytes.Equal(expected, proposed) {
		return errors.New("only masters decide what the site runs")
	}
	return nil
}
