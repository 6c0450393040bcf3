package network

import (
	"reflect"
	"sync/atomic"
	"time"

	"github.com/muster-edge/muster/vpn"
)

// resyncInterval is how long the device is assumed to keep its configuration. After that, the next run compares the two
// and reverts manual changes.
const resyncInterval = 10 * time.Second

// appliedConfig caches the device's last applied configuration. Most changes in a site do not affect the device, and
// each comparison reads all its peers and all links of the machine.
type appliedConfig struct {
	stale atomic.Bool

	// Only ensure uses the fields below.
	config vpn.Config
	at     time.Time
}

// ensure calls apply, unless the same configuration was applied within resyncInterval.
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

// invalidate forces the next ensure to apply its configuration. It is safe for concurrent use.
func (a *appliedConfig) invalidate() { a.stale.Store(true) }
