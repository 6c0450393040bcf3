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

// Phases that the lab itself writes, for a node whose agent cannot be asked.
const (
	PhaseDown     api.Phase = "down"            // no power, or no agent
	PhaseStarting           = api.PhaseStarting // the agent runs and does not answer yet
)

// NodeStatus is what a node's own agent says about it, and what the lab knows.
type NodeStatus struct {
	// Name is the lab's: n1, n2 …
	Name string `json:"node"`
	api.Node
	PID      int    `json:"pid"`       // of the node's PID 1, as the host counts; 0 when it is off
	AgentPID int    `json:"agent_pid"` // of the agent, as the host counts; 0 when it does not run
	NetNS    string `json:"netns"`     // path of the node's network namespace; empty when it is off
	Underlay string `json:"underlay"`  // address on eth0
}

// agentTimeout bounds how long one agent may take for an answer.
const agentTimeout = 10 * time.Second

// Status asks every node's own agent and returns one row per node, in the order of their numbers. A node that cannot
// answer has a row too, with the phase down or starting and the reason.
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
		row.Reason = "the node has no power"
		return row
	}
	row.PID, row.NetNS = n.Init.PID, netNSPath(n.Init)
	resp, err := l.callInit(ctx, n, request{Op: opStatus})
	if err != nil {
		row.Reason = err.Error()
		return row
	}
	if resp.Agent == 0 {
		row.Reason = strings.TrimSuffix("the agent does not run: "+resp.ExitStatus, ": ")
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
		row.Phase, row.Reason = PhaseStarting, "the agent does not list itself"
		return row
	}
	row.Node = *self
	return row
}

// ListNodes returns what the agent of one node lists: what `muster nodes -o json` prints there.
func (l *Lab) ListNodes(ctx context.Context, name string) ([]api.Node, error) {
	_, n, err := l.findNode(name)
	if err != nil {
		return nil, err
	}
	return listNodes(ctx, n)
}

// agentDir is where an agent answers in its own node. It is asked there and not by `muster nodes`: the start of a
// process per node and question was most of what a machine did while it waited for a site.
const agentDir = "/run/muster"

// listNodes returns what the agent of a node lists.
func listNodes(ctx context.Context, n *node) ([]api.Node, error) {
	if !n.Init.isAlive() {
		return nil, fmt.Errorf("%s: %w", n.Name, ErrNodeDown)
	}
	ctx, cancel := context.WithTimeoutCause(ctx, agentTimeout, errors.New("the agent does not answer"))
	defer cancel()
	agent := agentClient(n)
	defer agent.Close()
	rows, err := api.Call(ctx, agent, api.GetNodes, nil)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", n.Name, cmp.Or(context.Cause(ctx), err))
	}
	return rows, nil
}

func agentClient(n *node) *api.Client {
	return api.NewClient(fmt.Sprintf("/proc/%d/root%s", n.Init.PID, agentDir))
}

// probeTimeout is how long an agent may take to say who it is. One that is frozen never does.
const probeTimeout = time.Second

// Client returns how the agent of a node is asked, by the node's ID; "" is the first one that answers. The caller
// closes it.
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
		return nil, errors.New("no node of the lab answers: `muster lab status` says why")
	}
	return nil, ErrNodeDown
}

// Why returns what `muster why` prints in a node. An unhealthy node is not an error.
func (l *Lab) Why(ctx context.Context, name string) (string, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, agentTimeout, errors.New("the agent does not answer"))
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
