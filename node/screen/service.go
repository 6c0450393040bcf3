package screen

import (
	"cmp"
	"context"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/process"
)

const (
	interval = 10 * time.Second
	// probeTimeout limits the wait for the agent, and for DNS.
	probeTimeout = 8 * time.Second
	// bootTime is how long [State.IsBooting] lasts at most.
	bootTime = 5 * time.Minute
	// A DNS probe crosses the uplink, which may be metered. A change of the uplink or the relay also starts one.
	dnsInterval, dnsRetryInterval = 5 * time.Minute, time.Minute
)

// Machine is the source of a [State].
type Machine interface {
	AgentStatus(context.Context) (api.Status, error)
	// Rescue returns why the agent does not respond, and the state of the rescue service's relays.
	Rescue() (Absence, api.RelayState)
	Network() Network
	Resolves(context.Context) bool
}

// Display shows a text; [Getty] implements it. Show is called regularly, even if the text is unchanged.
type Display interface {
	Show(ctx context.Context, text string) error
}

// Service keeps the screen current.
type Service struct {
	// Identity is shown until the agent reports another.
	Identity Identity
	Machine  Machine
	Display  Display
	// Heartbeat is called after each update.
	Heartbeat func()

	bootEnd      time.Time
	hasSeenAgent bool
	dns          dnsProbe
}

// dnsProbe is a result, and the circumstances in which it counts.
type dnsProbe struct {
	result Result
	until  time.Time
	uplink Uplink
	relay  api.RelayState
}

// Run updates the display until ctx is done or the display fails.
func (s *Service) Run(ctx context.Context) error {
	s.bootEnd = time.Now().Add(bootTime)
	for ctx.Err() == nil {
		if err := s.Display.Show(ctx, s.observe(ctx).Render()); err != nil && ctx.Err() == nil {
			return err
		}
		s.Heartbeat()
		_ = process.Sleep(ctx, interval) // ends the loop
	}
	return nil
}

func (s *Service) observe(ctx context.Context) State {
	state := State{Agent: s.agentStatus(ctx), Network: s.Machine.Network(), IsBooting: time.Now().Before(s.bootEnd)}
	if agent := state.Agent; agent != nil {
		s.hasSeenAgent = true
		s.Identity.Site = cmp.Or(agent.SiteName, agent.Site)
		s.Identity.Name = agent.Hostname
		s.Identity.Version = cmp.Or(agent.ImageVersion, s.Identity.Version)
		state.Relay = agent.Relay
	} else {
		state.Absence, state.Relay = s.Machine.Rescue()
		state.IsBooting = state.IsBooting && !s.hasSeenAgent
	}
	state.Identity = s.Identity
	state.Network.DNS = s.dnsResult(ctx, state.Network.Uplink, state.Relay)
	return state
}

func (s *Service) agentStatus(ctx context.Context) *api.Status {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	status, err := s.Machine.AgentStatus(ctx)
	if err != nil {
		return nil
	}
	return &status
}

func (s *Service) dnsResult(ctx context.Context, uplink Uplink, relay api.RelayState) Result {
	if s.dns.uplink == uplink && s.dns.relay == relay && time.Now().Before(s.dns.until) {
		return s.dns.result
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	s.dns = dnsProbe{result: Fails, until: time.Now().Add(dnsRetryInterval), uplink: uplink, relay: relay}
	if uplink.Address.IsValid() && s.Machine.Resolves(ctx) {
		s.dns.result = Works
		s.dns.until = time.Now().Add(dnsInterval)
	}
	return s.dns.result
}
