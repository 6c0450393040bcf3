package node

import (
	"context"
	"path/filepath"

	"github.com/libp2p/go-libp2p/core/network"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/controller/shutdown"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/roles"
)

// shutdownController creates the controller, and lets masters reach it.
func (m *siteMember) shutdownController() controller.Controller {
	a := m.agent
	m.shutdown = &shutdown.Controller{
		Env: m.env(), Site: m.watch, Raft: m.ledger, Mesh: shutdownMesh{a}, Host: a.opts.Power, Loop: a.loop, Pods: m.drainer,
		Tiebreaker: m.tiebreaker, Duties: m.restart, MarkerFile: filepath.Join(a.opts.RunDir, "shutdown.json"),
	}
	a.host.Handle(shutdown.Protocol, p2p.AccessMember, func(s network.Stream) {
		m.shutdown.Serve(site.NodeID(s.Conn().RemotePeer()), s)
	})
	return controller.Controller{Name: "shutdown", Reconciler: m.shutdown, Input: controller.PartialSnapshot, WatchesPeers: true}
}

func (a *Agent) shutDown(ctx context.Context, req api.ShutdownRequest) (api.Shutdown, error) {
	m, err := a.asMember()
	if err != nil {
		return api.Shutdown{}, err
	}
	return m.shutdown.Request(ctx, req)
}

// shutdownMesh implements [shutdown.Mesh].
type shutdownMesh struct{ agent *Agent }

func (m shutdownMesh) Open(ctx context.Context, id roles.NodeID) (shutdown.Stream, error) {
	to, err := site.PeerOf(id)
	if err != nil {
		return nil, err
	}
	m.agent.discovery.RequestConn(to)
	return m.agent.host.Open(ctx, to, shutdown.Protocol)
}
