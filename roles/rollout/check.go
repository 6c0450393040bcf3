package rollout

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
)

// Author identifies the node that proposes a change to a State.
type Author struct {
	ID string
	// A Master may set the target, and the Coordinator may also grant leases.
	Master, Coordinator bool
}

// Check returns an error if the author may not change before to after. Root on one stolen worker must not control the
// OS of all nodes, so a worker may only mark its own lease as started and put itself on hold.
func Check(before, after State, by Author) error {
	if after.Fence < before.Fence {
		return fmt.Errorf("lease %d is out of sequence: the current one is %d", after.Fence, before.Fence)
	}
	if by.Coordinator {
		return nil
	}
	own := before
	if lease := after.Leases[by.ID]; lease.Started {
		own = Apply(own, BeginRestart{ID: by.ID, Fence: lease.Fence})
	}
	if !maps.Equal(own.Leases, after.Leases) || own.Fence != after.Fence {
		return errors.New("only the coordinator may grant or release a restart lease, and only the holder may start it")
	}
	if by.Master {
		return checkApplication(before, after)
	}
	if hold, held := after.Holds[by.ID]; held && jsonSize(hold.Reason) <= MaxReasonLength {
		own = Apply(own, Hold{ID: by.ID, HoldInfo: hold})
	}
	if size := own.holdsSize(); size > before.holdsSize() && size > maxWorkerHoldsSize {
		return errors.New("too many nodes are on hold. Run `muster rollout resume NODE` for some of them")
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
		return errors.New("only masters may change the rollout")
	}
	return nil
}

// checkApplication limits a master other than the coordinator to undoing or repairing the application.
func checkApplication(before, after State) error {
	for _, allowed := range []State{before, Apply(before, Undo{}), Apply(before, Repair{})} {
		if reflect.DeepEqual(allowed.Application, after.Application) {
			return nil
		}
	}
	return errors.New("only the coordinator may begin or assess the trial of an application")
}
