package rescue

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/config"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/node/server/access"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/relay"
	"github.com/muster-edge/muster/roles"
)

const (
	// The agent is probed in rounds of two minutes, because one in a crash loop responds now and then.
	probeInterval, probesPerRound = 10 * time.Second, 12
	// maxRestartFailures is the number of failed probes in a round that a normal restart can cause.
	maxRestartFailures = 3
)

// Machine is what the service needs to know about the machine.
type Machine interface {
	Status() api.Rescue
	AgentResponds(context.Context) bool
}

// Service is the rescue service.
type Service struct {
	OEM     string // the mount point of COS_OEM
	Machine Machine
	Log     *slog.Logger
}

// Run serves the users in the rescue file for as long as the machine has no working agent, and until their SSH sessions
// have ended. It returns at once if the agent responds.
func (s Service) Run(ctx context.Context) (err error) {
	if !isNeeded(ctx, s.Machine) {
		return nil
	}
	f, err := Read(s.OEM)
	if err != nil {
		return err
	}
	key, err := identity.FromSeed(f.Seed)
	if err != nil {
		return fmt.Errorf("read the rescue key: %w", err)
	}
	specs, err := config.Relays(f.Relays).Specs()
	if err != nil {
		return fmt.Errorf("read the rescue file's relays: %w", err)
	}
	var listener *relay.Listener
	listener = relay.NewListener(relay.Client{Key: key, Proxy: f.proxy}, specs, func() { s.logErrors(listener) })
	host, err := p2p.NewHost(p2p.HostConfig{
		Identity: key, RelayListener: listener, MembershipStatus: f.membershipStatus, Log: s.Log,
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, host.Close()) }()
	routes := api.NewMux([]api.Handler{
		api.Handle(api.GetRescue, func(context.Context, api.Empty) (api.Rescue, error) { return s.Machine.Status(), nil }),
		api.Handle(api.GetSSHHostKeys, access.SSHHostKeys),
	})
	audit := access.NewAuditLog(AuditDir(s.OEM), s.Log)
	server := access.Serve(host, &access.Authorizer{Users: f, Routes: routes, Log: audit}, s.Log)
	defer func() { err = errors.Join(err, server.Close()) }()
	host.RemoveHandler(api.KubernetesProtocol) // the file's users may be out of date, and SSH asks for a second key

	s.Log.Info("entering rescue mode", "reason", s.Machine.Status().Reason)
	listener.Register(f.registration())
	for ctx.Err() == nil {
		if failedProbes(ctx, s.Machine) == 0 && !server.HasSSHSessions() {
			break
		}
	}
	return nil
}

func (s Service) logErrors(listener *relay.Listener) {
	for _, status := range listener.Status() {
		if status.Err != nil {
			s.Log.Warn("cannot reach relay", "addr", status.Relay.Address, "error", status.Err)
		}
	}
}

// isNeeded reports whether the machine runs the recovery system, or an agent that keeps failing.
func isNeeded(ctx context.Context, m Machine) bool {
	if m.Status().State != api.RescueAgentDown {
		return true
	}
	return !m.AgentResponds(ctx) && failedProbes(ctx, m) > maxRestartFailures
}

// failedProbes probes the agent for one round.
func failedProbes(ctx context.Context, m Machine) (failed int) {
	for range probesPerRound {
		if process.Sleep(ctx, probeInterval) != nil {
			return 0
		}
		if !m.AgentResponds(ctx) {
			failed++
		}
	}
	return failed
}

func (f File) membershipStatus(id peer.ID) identity.MembershipStatus {
	if _, known := f.Users[roles.NodeID(id.String())]; known {
		return identity.StatusUser
	}
	return identity.StatusUnknown
}

func (f File) registration() relay.Registration {
	r := relay.Registration{Tag: f.Tag}
	for user := range f.Users {
		if id, ok := identity.Parse(string(user)); ok {
			r.Callers = append(r.Callers, id)
		}
	}
	return r
}
