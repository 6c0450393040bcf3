package network

import (
	"reflect"
	"sync/atomic"
	"time"

	"github.com/muster-edge/muster/vpn"
)

// resyncInterval is for how long the device is taken to have the configuration that it was given. After that the next run
// compares the two, and repairs what somebody has changed by hand.
const resyncInterval = 10 * time.Second

// appliedConfig remembers the configuration that the device was given last. Most changes in a site are of no concern to the
// device, and each comparison reads all its peers and all links of the machine.
type appliedConfig struct {
	stale atomic.Bool

	// Only ensure touches the fields below.
	config vpn.Config
	at     time.Time
}

// ensure calls apply, unless the device got this configuration a moment ago.
func (a *appliedConfig) ensure(config vpn.Config, apply func(vpn.Config) error) error {
	if !a.stale.Swap(false) && time.Since(a.at) < resyncInterval && reflect.DeepEqual(config, a.config) {
		return nil
	}
	if err := apply(config); err != nil {
		a.invalidate() // the device may be half configured
		return err
	}
	a.config, a.at = config, time.Now()
	return nil
}

// invalidate has the next ensure apply its configuration. Any goroutine may call it.
func (a *appliedConfig) invalidate() { a.stale.Store(true) }
