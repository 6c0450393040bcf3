package clock

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
)

const (
	// ntpPort is the UDP port on which masters serve time.
	ntpPort = 123
	// runDir is a confdir of the image's chrony.conf. Only the image creates it.
	runDir     = "/run/chrony-muster"
	configFile = runDir + "/site.conf"
	stateFile  = runDir + "/state.json"
	// lastKnownFile has the last known time as its modification time. At boot, systemd advances the clock to it.
	lastKnownFile = "/var/lib/systemd/timesync/clock"
	saveInterval  = time.Minute
)

// Host is the machine's clocks and its chronyd.
type Host interface {
	// Read reads the system clock. It queries chronyd only if withChrony is set.
	Read(ctx context.Context, withChrony bool) (Reading, error)
	// RTC returns the time of the hardware clock, or the zero time if there is none.
	RTC() time.Time
	SetRTC(time.Time) error
	// RestartChrony restarts chronyd, without DHCP's servers, if it is running.
	RestartChrony(context.Context) error
	// Query returns how far an NTP server is ahead of the system clock. It does not affect the running chronyd.
	Query(ctx context.Context, server netip.Addr) (time.Duration, error)
	// Sources returns the reachable sources that chronyd has selected or could select, if it responds.
	Sources(context.Context) []Source
	// Slew adds an offset to the system clock gradually, and Step at once.
	Slew(ctx context.Context, offset time.Duration) error
	Step(ctx context.Context, offset time.Duration) error
}

// Controller makes the masters the site's time servers, and keeps a wrong clock from spreading. It ranks the node's
// clock, and configures chrony with that rank and the site's masters.
type Controller struct {
	controller.Env

	Host    Host
	HasMesh bool   // p2p.vpn.create
	Root    string // prefix of all paths, for tests

	applied  *string       // the configuration that chronyd was last restarted with; nil before that
	nextSave time.Duration // an uptime

	nextQuery time.Duration  // the uptime at which the servers are next consulted
	rejected  condition.List // the result of the last query

	hadMajority bool // in the last run
	// waitingSince is the uptime at which the clock's state last changed, or the node gained a majority.
	waitingSince time.Duration
}

// Scope returns the machines whose chronyd reads Muster's configuration. The controller must run on no others.
func (c *Controller) Scope() controller.Scope {
	return controller.Scope{Name: "machines with the Muster OS image", Includes: func(*site.Snapshot) bool {
		_, err := os.Stat(c.Root + runDir)
		return err == nil
	}}
}

// Reconcile implements [controller.Reconciler].
func (c *Controller) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	if !s.IsFounded() {
		return controller.Result{}, nil
	}
	before, err := c.readState()
	if err != nil {
		return controller.Result{}, err
	}
	// Until its first restart, the chronyd of a new node may still follow a server from DHCP.
	reading, err := c.Host.Read(ctx, c.applied != nil && !before.IsProtected)
	if err != nil {
		return controller.Result{}, err
	}
	current := before
	if current.Rank == 0 {
		isFounder := slices.Contains(s.State.FoundingMasters, s.Self)
		current = state{
			Rank: rankAtBoot(reading.Now, c.Host.RTC(), c.lastKnownTime(), isFounder), BootTime: reading.bootTime(),
		}
	}
	hasMajority := isMasterInMajority(s) || !c.HasMesh // without the mesh, there is no master to learn from
	if !hasMajority || !c.hadMajority {
		c.waitingSince = reading.Uptime
	}
	c.hadMajority = hasMajority
	hasProtectedMaster := c.hasOtherMaster(s, func(f site.Facts) bool { return f.ClockProtected })
	current = current.next(reading, reading.Uptime-c.waitingSince >= confirmDelay, hasProtectedMaster)
	if current != before {
		c.waitingSince = reading.Uptime
		c.nextQuery = reading.Uptime + queryInterval
	}
	// A step from DHCP does not restart the wait, or a server could put off the confirmation forever.
	var queryErr error
	if c.applied != nil && reading.Uptime >= c.nextQuery {
		c.nextQuery = reading.Uptime + queryInterval
		current, queryErr = c.consultServers(ctx, s, current)
	}
	if current != before {
		c.Log.Info("ranked the clock", "stratum", int(current.Rank))
		if err := durable.WriteJSON(c.Root+stateFile, current); err != nil {
			return controller.Result{}, err
		}
	}
	err = errors.Join(queryErr, c.configure(ctx, s, current, reading.Uptime), c.saveTime(reading, current.Rank))
	return controller.Result{Conditions: c.rejected, Facts: func(f *site.Facts) {
		f.ClockStratum = int(current.Rank)
		f.ClockProtected = current.IsProtected
	}}, err
}

// isMasterInMajority reports whether this node is a master, and a majority of the masters is online.
func isMasterInMajority(s *site.Snapshot) bool {
	masters := s.State.Masters()
	online := 0
	for _, id := range masters {
		if s.IsOnline(id) {
			online++
		}
	}
	return s.IsMaster() && 2*online > len(masters)
}

// readState returns the zero state at the first run after a boot.
func (c *Controller) readState() (s state, _ error) {
	err := durable.ReadJSON(c.Root+stateFile, &s)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return s, fmt.Errorf("read the clock's rank: %w", err)
	}
	return s, nil
}

// configure restarts chronyd for every change, which also discards the samples from before a jump.
func (c *Controller) configure(ctx context.Context, s *site.Snapshot, current state, uptime time.Duration) error {
	var config string
	if c.HasMesh {
		config = chronyConfig(s, current.Rank)
	}
	if current.IsProtected {
		config += protectionConfig
	}
	if c.applied != nil && config == *c.applied {
		return nil
	}
	if err := durable.WriteFile(c.Root+configFile, []byte(config), 0o644); err != nil {
		return err
	}
	if err := c.Host.RestartChrony(ctx); err != nil {
		return err
	}
	c.applied = &config
	c.nextQuery = uptime + queryInterval
	return nil
}

// chronyConfig returns a node's part of chrony.conf(5).
func chronyConfig(s *site.Snapshot, r rank) string {
	var b strings.Builder
	for _, id := range s.State.Masters() {
		// chronyd ignores a worse clock by itself. But it would still name that master as its reference, for days, and
		// the master would take that for a loop and refuse to follow this node in turn.
		if facts, _ := s.Facts(id); id == s.Self || rank(facts.ClockStratum) > r {
			continue
		}
		if address := s.State.Addresses[id]; address.IsValid() {
			fmt.Fprintf(&b, "server %s iburst minpoll 4 maxpoll 6\n", address)
		}
	}
	switch own := s.State.Addresses[s.Self]; {
	case s.IsMaster() && own.IsValid():
		fmt.Fprintf(&b, "local stratum %d orphan\nbindaddress %s\nallow %s\n", r, own, s.State.Policy.Range)
		fmt.Fprintf(&b, "port %d\n", ntpPort)
	case r != suspect:
		// A worker serves nobody. Its stratum makes it follow masters of its own rank, and ignore worse ones.
		fmt.Fprintf(&b, "local stratum %d orphan\n", r+1)
	}
	return b.String()
}

func (c *Controller) lastKnownTime() time.Time {
	info, err := os.Stat(c.Root + lastKnownFile)
	if err != nil {
		return time.Time{}
	}
	return info.ModTime()
}

// saveTime records the time for the next boot.
func (c *Controller) saveTime(r Reading, current rank) error {
	if r.Uptime < c.nextSave {
		return nil
	}
	c.nextSave = r.Uptime + saveInterval
	if current != confirmed && isFarAhead(r.Now, c.lastKnownTime()) {
		return nil // the same time would be plausible at the next boot
	}
	// The kernel sets the RTC only while chronyd follows a server, which the site's reference does not.
	if current == confirmed && r.Now.Sub(c.Host.RTC()).Abs() > tolerance {
		if err := c.Host.SetRTC(r.Now); err != nil {
			c.Log.Debug("cannot set the RTC", "error", err) // there may be none
		}
	}
	path := c.Root + lastKnownFile
	err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, nil, 0o644))
	if err == nil {
		err = os.Chtimes(path, r.Now, r.Now)
	}
	if err != nil {
		return fmt.Errorf("save the time: %w", err)
	}
	return nil
}
