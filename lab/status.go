package lab

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/muster-edge/muster/api"
)

// Phases that the lab reports for a node whose agent cannot be queried.
const (
	PhaseDown     api.Phase = "down"            // powered off, or no agent
	PhaseStarting           = api.PhaseStarting // the agent is running but not responding yet
)

// NodeStatus combines an agent's own status with the lab's information about the node.
type NodeStatus struct {
	// Name is the node's name in the lab: n1, n2 and so on.
	Name string `json:"node"`
	api.Node
	PID      int    `json:"pid"`       // host PID of the node's PID 1; 0 when it is off
	AgentPID int    `json:"agent_pid"` // host PID of the agent; 0 when it is not running
	NetNS    string `json:"netns"`     // path of the node's network namespace; empty when it is off
	Underlay string `json:"underlay"`  // address on eth0
}

// agentTimeout limits each request to an agent.
const agentTimeout = 10 * time.Second

// Status queries every agent and returns one row per node, in numerical order. A node that does not respond has the
// phase down or starting, and a reason.
func (l *Lab) Status(ctx context.Context) ([]NodeStatus, error) {
	s, err := loadState(l.dir)
	if err != nil {
		return nil, err
	}
	rows := make([]NodeStatus, len(s.Nodes))
	var wg sync.WaitGroup
	for i, n := range s.Nodes {
		wg.Go(func() { rows[i] = l.status(ctx, s, n) })
	}
	wg.Wait()
	return rows, ctx.Err()
}

func (l *Lab) status(ctx context.Context, s *state, n *node) NodeStatus {
	row := NodeStatus{Name: n.Name, Underlay: n.addr(s.Subnet).String(), Node: api.Node{Phase: PhaseDown}}
	if !n.Init.isAlive() {
		row.Hostname, row.Reason = n.LastHostname, "the node is powered off"
		return row
	}
	row.PID, row.NetNS = n.Init.PID, netNSPath(n.Init)
	resp, err := l.callInit(ctx, n, request{Op: opStatus})
	if err != nil {
		row.Reason = err.Error()
		return row
	}
	row.Hostname = resp.Hostname
	if resp.Agent == 0 {
		row.Reason = strings.TrimSuffix("the agent is not running: "+resp.ExitStatus, ": ")
		return row
	}
	row.AgentPID = hostPID(n.Init, resp.Agent)
	rows, err := listNodes(ctx, n)
	if err != nil {
		row.Phase, row.Reason = PhaseStarting, err.Error()
		return row
	}
	self := selfRow(rows)
	if self == nil {
		row.Phase, row.Reason = PhaseStarting, "the agent does not list its own node yet"
		return row
	}
	row.Node = *self
	return row
}

// ListNodes returns the node list of one agent, as `muster nodes -o json` prints it there.
func (l *Lab) ListNodes(ctx context.Context, name string) ([]api.Node, error) {
	return Call(ctx, l, name, api.GetNodes, nil)
}

// Call sends a request to the API of a node's agent, as local root. It returns ErrNodeDown if the node is powered off,
// and gives up after ten seconds. Waits should poll this way: each run of `muster` costs about 0.1 s of CPU time.
func Call[Req, Resp any](ctx context.Context, l *Lab, name string, e api.Endpoint[Req, Resp], req Req) (resp Resp, err error) {
	_, n, err := l.findNode(name)
	if err != nil {
		return resp, err
	}
	return callAgent(ctx, n, e, req)
}

func listNodes(ctx context.Context, n *node) ([]api.Node, error) {
	return callAgent(ctx, n, api.GetNodes, nil)
}

func callAgent[Req, Resp any](ctx context.Context, n *node, e api.Endpoint[Req, Resp], req Req) (resp Resp, err error) {
	if !n.Init.isAlive() {
		return resp, fmt.Errorf("%s: %w", n.Name, ErrNodeDown)
	}
	ctx, cancel := context.WithTimeoutCause(ctx, agentTimeout, errors.New("the agent is not responding"))
	defer cancel()
	agent := agentClient(n)
	defer agent.Close()
	if resp, err = api.Call(ctx, agent, e, req); err != nil {
		err = fmt.Errorf("%s: %w", n.Name, cmp.Or(context.Cause(ctx), err))
	}
	return resp, err
}

// agentDir holds the agent's socket in a node.
const agentDir = "/run/muster"

func agentClient(n *node) *api.Client {
	return api.NewClient(fmt.Sprintf("/proc/%d/root%s", n.Init.PID, agentDir))
}

// probeTimeout is how long an agent has to identify itself. A frozen agent never responds.
const probeTimeout = time.Second

// Client returns an API client for the agent with the given node ID, or for the first responding agent if id is "". The
// caller must close it.
func (l *Lab) Client(ctx context.Context, id string) (*api.Client, error) {
	s, err := loadState(l.dir)
	if err != nil {
		return nil, err
	}
	for _, n := range s.Nodes {
		if !n.Init.isAlive() {
			continue
		}
		agent := agentClient(n)
		glance, cancel := context.WithTimeout(ctx, probeTimeout)
		rows, err := api.Call(glance, agent, api.GetNodes, nil)
		cancel()
		self := selfRow(rows)
		answered := err == nil && self != nil
		if answered && (id == "" || id == self.ID) {
			return agent, nil
		}
		agent.Close()
	}
	if id == "" {
		return nil, errors.New("no lab node is responding; check `muster lab status`")
	}
	return nil, ErrNodeDown
}

// Why returns what `muster why` prints in a node. An unhealthy node is not an error.
func (l *Lab) Why(ctx context.Context, name string) (string, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, agentTimeout, errors.New("the agent is not responding"))
	defer cancel()
	out, err := l.Exec(ctx, name, agentPath, "why")
	exit, ok := errors.AsType[*ExitError](err)
	if ok && exit.Code == api.ExitFailed && out != "" { // without an agent it prints only an error
		return out, nil
	}
	return out, err
}

func selfRow(rows []api.Node) *api.Node {
	for i := range rows {
		if rows[i].Path == api.PathSelf {
			return &rows[i]
		}
	}
	return nil
}
