package application

import (
	"context"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/site"
)

// A full disk evicts pods and fails writes whatever the version, and the previous one would not start either. So a trial
// can pass while a disk is full, but not fail. If it fails afterwards, it is repeated, but only once, because the version
// itself may fill the disk.

// Nodes reads the cluster's Nodes; *admin.Cluster implements it.
type Nodes interface {
	// NodesWithDiskPressure returns the names of the nodes that evict pods for lack of space.
	NodesWithDiskPressure(context.Context) ([]string, error)
}

// diskCheckInterval is far shorter than the five minutes for which a kubelet keeps reporting pressure.
const diskCheckInterval = 20 * time.Second

func (a *attempt) notePods(o observation) {
	a.hasPendingPod = false
	for _, chart := range o.charts {
		for _, object := range chart.objects {
			for _, pod := range object.Pods {
				a.podNodes[pod.Node] = true
				a.hasPendingPod = a.hasPendingPod || pod.Node == ""
			}
		}
	}
}

// mayDependOn reports whether a node can explain a failure. Helm's hooks and a pending pod may need any node.
func (a *attempt) mayDependOn(node string) bool {
	return a.podNodes[node] || a.hasPendingPod || len(a.failures) > 0
}

// findFullDisk returns a condition if the trial may depend on a node whose disk is full, and remembers that.
func (c *Controller) findFullDisk(ctx context.Context, s *site.Snapshot) (condition.Condition, error) {
	a := &c.attempt
	names, err := c.Nodes.NodesWithDiskPressure(ctx)
	if err != nil {
		return condition.Condition{}, err
	}
	a.disksCheckedAt = time.Now()
	for _, m := range s.State.ActiveMembers() {
		f, isOnline := s.LiveFacts(m.ID)
		name := s.State.Names[m.ID]
		isFull := f.Condition.Code == condition.DiskFull || slices.Contains(names, name)
		if isOnline && isFull && a.mayDependOn(name) {
			a.hasSeenFullDisk = true
			return condition.ApplicationAwaitsSpace.New("version", a.assessor.version, "node", m.ID), nil
		}
	}
	return condition.Condition{}, nil
}
