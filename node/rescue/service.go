package rescue

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/node/server/access"
	"github.com/muster-edge/muster/node/server/shell"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/relay"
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
	RunDir  string
	Machine Machine
	Log     *slog.Logger

	interval time.Duration // replaces probeInterval in tests
}

// Run serves the users in the rescue file for as long as the machine has no working agent, and until their SSH sessions
// have ended. It returns at once if the agent responds.
func (s Service) Run(ctx context.Context) (err error) {
	if !s.isNeeded(ctx) {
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
	users := &userList{oem: s.OEM, users: f.Users}
	var listener *relay.Listener
	listener = relay.NewListener(relay.Client{Key: key, Proxy: f.proxy}, specs, func() { s.logErrors(listener) })
	host, err := p2p.NewHost(p2p.HostConfig{
		Identity: key, RelayListener: listener, MembershipStatus: users.membershipStatus, Log: s.Log,
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, host.Close()) }()
	ssh := shell.Server{Identity: key, RunDir: s.RunDir}
	routes := api.NewMux([]api.Handler{
		api.Handle(api.GetRescue, func(context.Context, api.Empty) (api.Rescue, error) { return s.Machine.Status(), nil }),
		access.HandleHostKeys(ssh),
	})
	audit := access.NewAuditLog(AuditDir(s.OEM), s.Log)
	server := access.Serve(host, &access.Authorizer{Users: users, Routes: routes, Log: audit}, ssh, s.Log)
	defer func() { err = errors.Join(err, server.Close()) }()
	host.RemoveHandler(api.KubernetesProtocol) // only admins have access to a machine without an agent

	s.Log.Info("entering rescue mode", "reason", s.Machine.Status().Reason)
	for responses := 0; responses < probesPerRound || server.HasSSHSessions(); {
		listener.Register(relay.Registration{Tag: f.Tag, Callers: users.keys()})
		s.recordRelayState(listener)
		if process.Sleep(ctx, cmp.Or(s.interval, probeInterval)) != nil {
			break
		}
		if responses++; !s.Machine.AgentResponds(ctx) {
			responses = 0
		}
		// An agent that runs now and then, or has recovered, may have removed a user. That user must not be able to
		// keep the service and their access alive with an open tunnel.
		users.reload()
		server.CloseUnauthorizedSSH()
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
func (s Service) isNeeded(ctx context.Context) bool {
	if s.Machine.Status().State != api.RescueAgentDown {
		return true
	}
	hasFailed := LastError(s.RunDir) != nil
	if s.Machine.AgentResponds(ctx) { // an agent in a crash loop does so now and then
		return hasFailed && s.failedProbes(ctx) > 0
	}
	return hasFailed || s.failedProbes(ctx) > maxRestartFailures
}

// failedProbes probes the agent for one round.
func (s Service) failedProbes(ctx context.Context) (failed int) {
	for range probesPerRound {
		if process.Sleep(ctx, cmp.Or(s.interval, probeInterval)) != nil {
			return 0
		}
		if !s.Machine.AgentResponds(ctx) {
			failed++
		}
	}
	return failed
}
