package snapshot

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/roles"
)

const (
	// maxParallelLists limits the nodes that are asked at once.
	maxParallelLists = 8
	// listTimeout keeps one node from holding up the list. It exceeds the time to connect through a relay.
	listTimeout = 30 * time.Second
)

func newListCommand() *cobra.Command {
	c := &cobra.Command{
		Use: "list", Args: cobra.NoArgs,
		Short: "List the snapshots of all nodes",
		Long: `List the snapshots of all nodes, including K3s's scheduled ones, the newest first.
On a node, or with --node, list only those of that node.`,
	}
	return cmdutil.QueryCommand(c, func(ctx context.Context, agent *api.Client, _ []string) ([]api.Snapshot, error) {
		if !isSiteWide(c) {
			return api.Call(ctx, agent, api.GetSnapshots, nil)
		}
		nodes, err := listByNode(c)
		all := []api.Snapshot{}
		for _, n := range nodes {
			all = append(all, n.snapshots...)
		}
		api.SortSnapshots(all)
		return all, err
	}, api.WriteSnapshots)
}

// isSiteWide reports whether the command addresses a site, instead of one node.
func isSiteWide(c *cobra.Command) bool {
	site, node := cmdutil.Target(c)
	return site != "" && node == ""
}

// nodeSnapshots is a node's response to [api.GetSnapshots].
type nodeSnapshots struct {
	api.Node

	snapshots []api.Snapshot
	err       error
}

// listByNode asks every member of the site for its snapshots, and warns of those that do not respond.
func listByNode(c *cobra.Command) ([]*nodeSnapshots, error) {
	nodes, err := cmdutil.Call(c, api.GetNodes, nil)
	if err != nil {
		return nil, err
	}
	site, _ := cmdutil.Target(c)
	var all []*nodeSnapshots
	var calls errgroup.Group
	calls.SetLimit(maxParallelLists)
	for _, node := range nodes {
		if node.Pending != nil {
			continue
		}
		n := &nodeSnapshots{Node: node}
		all = append(all, n)
		if n.Phase == api.PhaseUnreachable {
			n.err = errors.New("the node is unreachable")
			continue
		}
		agent := cmdutil.SiteClient(c, site, n.ID)
		calls.Go(func() error {
			ctx, cancel := context.WithTimeout(c.Context(), listTimeout)
			defer cancel()
			n.snapshots, n.err = api.Call(ctx, agent, api.GetSnapshots, nil)
			for i := range n.snapshots {
				n.snapshots[i].Node = n.Hostname // a node could claim to be another
			}
			return c.Context().Err()
		})
	}
	if err := calls.Wait(); err != nil {
		return nil, err
	}
	for _, n := range all {
		if n.err != nil {
			cmdutil.Warnf(c, "cannot list the snapshots of %s: %v", n.Hostname, n.err)
		}
	}
	return all, nil
}

// selectHolder directs a site-wide command to the one master that has the named snapshot. It never selects a worker,
// which may be stolen, and would get the snapshot key in a restore.
func selectHolder(c *cobra.Command, name string) error {
	if !isSiteWide(c) {
		return nil
	}
	cmdutil.RequireMaster(c) // a worker could claim to be one
	nodes, err := listByNode(c)
	if err != nil {
		return fmt.Errorf("find snapshot %s: %w. If the masters are lost, select its node with --node", name, err)
	}
	id, err := onlyHolder(nodes, name)
	if err != nil {
		return cmdutil.UsageError(err)
	}
	return c.Flags().Set(cmdutil.NodeFlag, id)
}

// onlyHolder returns the ID of the only master that has the named snapshot.
func onlyHolder(nodes []*nodeSnapshots, name string) (string, error) {
	var holders, masters []string
	for _, n := range nodes {
		if !slices.ContainsFunc(n.snapshots, func(s api.Snapshot) bool { return s.Name == name }) {
			continue
		}
		holders = append(holders, n.Hostname)
		if n.Role.IsMaster() {
			masters = append(masters, n.ID)
		}
	}
	switch {
	case len(holders) == 0:
		return "", fmt.Errorf("there is no snapshot %q; see `muster snapshot list`", name)
	case len(masters) != 1:
		return "", fmt.Errorf("snapshot %s is on %s; select the node with --node", name, roles.JoinNames(holders))
	}
	return masters[0], nil
}
