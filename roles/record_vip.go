package roles

import (
	"errors"
	"fmt"
	"slices"
)

// KeyVIP is who holds the virtual address.
const KeyVIP = "vip"

// VIPStatus is what became of a grant of the virtual address.
type VIPStatus string

const (
	VIPHeld     VIPStatus = "held"
	VIPRevoked  VIPStatus = "revoked"  // taken away; the address may still be on the holder's interface
	VIPReleased VIPStatus = "released" // nobody has it, as the last holder has said
)

// VIP is the lease of the site's virtual address. Whoever holds it keeps the address for a bounded time after each
// question to a majority that still shows this record. Holder is the last one while nobody holds the address.
type VIP struct {
	Holder NodeID    `json:"holder"`
	Fence  uint64    `json:"fence"`
	Status VIPStatus `json:"status"`
}

// checkVIP allows the steps in the life of a virtual address, and no other. That the coordinator waits between taking
// it away and giving it to somebody else is beyond a rule: it is the planner's (planner.NextVIP).
func checkVIP(c change[VIP]) error {
	next, old := c.new, c.old
	if !c.Verifier.IsNodeID(next.Holder) {
		return fmt.Errorf("the virtual address's holder %.64q is not a peer ID", string(next.Holder))
	}
	switch next.Status {
	case VIPHeld:
		switch {
		case !c.isFromCoordinator():
			return errors.New("only the coordinator may grant the virtual address")
		case !c.created && old.Status == VIPHeld:
			return fmt.Errorf("%s holds the virtual address: it is taken away before it is granted", old.Holder)
		case next.Fence != old.Fence+1:
			return fmt.Errorf("grant %d of the virtual address does not follow grant %d", next.Fence, old.Fence)
		case !slices.Contains(Masters(c.After), next.Holder):
			return fmt.Errorf("%s is not a master, only masters hold the virtual address", next.Holder)
		}
		return nil
	case VIPRevoked, VIPReleased:
		switch {
		case c.created || next.Holder != old.Holder || next.Fence != old.Fence:
			return fmt.Errorf("grant %d of %s is not the one to end, which is %d", next.Fence, next.Holder, old.Fence)
		case next.Status == VIPRevoked && (!c.isFromCoordinator() || old.Status != VIPHeld):
			return errors.New("only the coordinator may take the virtual address away, from who holds it")
		case next.Status == VIPReleased && (c.Author != next.Holder || old.Status != VIPRevoked):
			// A release that was still on its way could else end a grant that was renewed since.
			return errors.New("only who held the virtual address may say that it is put down, once it was taken away")
		}
		return nil
	}
	return fmt.Errorf("%.32q is not what becomes of a virtual address", next.Status)
}
