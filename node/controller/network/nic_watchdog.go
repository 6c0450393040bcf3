package network

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
)

// hungNICTimeout is longer than a switch or a router takes to reboot.
const hungNICTimeout = 3 * time.Minute

// NICs are the machine's physical Ethernet interfaces; [iface.NICs] implements it.
type NICs interface {
	// Probe returns an entry for each NIC that has a carrier and tries to reach neighbours. It is true if one responds.
	Probe() (map[string]bool, error)
	Reset(name string) error
}

// NICWatchdog resets a NIC that has a carrier but has reached no other machine for three minutes. A hung NIC does not
// trigger the hardware watchdog, and cannot be repaired remotely. The fault may also be in the network, so there is one
// reset per outage.
type NICWatchdog struct {
	controller.Env

	NICs NICs

	outages map[string]*outage
}

// outage lasts until a neighbour responds again.
type outage struct {
	since     time.Time
	attempted bool // a failed reset may leave the link down, so it is retried
	reset     bool
}

// Reconcile implements [controller.Reconciler].
func (w *NICWatchdog) Reconcile(context.Context, *site.Snapshot) (controller.Result, error) {
	responds, err := w.NICs.Probe()
	if err != nil {
		return controller.Result{}, err
	}
	if w.outages == nil {
		w.outages = map[string]*outage{}
	}
	maps.DeleteFunc(w.outages, func(name string, o *outage) bool {
		ok, isTrying := responds[name]
		return ok || (!isTrying && !o.attempted)
	})
	for name, ok := range responds {
		if !ok && w.outages[name] == nil {
			w.outages[name] = &outage{since: time.Now()}
		}
	}
	for name, o := range w.outages {
		if !o.reset && time.Since(o.since) >= hungNICTimeout {
			err = errors.Join(err, w.reset(name, o))
		}
	}
	return controller.Result{}, err
}

func (w *NICWatchdog) reset(name string, o *outage) error {
	o.attempted = true
	if err := w.NICs.Reset(name); err != nil {
		return err
	}
	o.reset = true
	w.Log.Warn("reset a NIC that reached no other machine", "interface", name)
	w.Event("uplink", fmt.Sprintf("interface %s was reset", name),
		fmt.Sprintf("it had a carrier but reached no other machine for %s", hungNICTimeout))
	return nil
}
