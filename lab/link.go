package lab

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"
)

// LinkChange describes changes to a node's link. Nil fields are left unchanged.
type LinkChange struct {
	Down  *bool          // true unplugs the cable, and the node loses carrier
	Loss  *float64       // percentage of frames dropped at random, in each direction
	Delay *time.Duration // added to every frame, in each direction
	Drop  *Direction     // drops all frames in this direction; the link stays up
}

// Direction is a traffic direction, relative to the node.
type Direction string

const (
	DropNone Direction = ""
	DropIn   Direction = "in"
	DropOut  Direction = "out"
)

// hasPort reports whether the node, or a router of its own, is connected to the switch.
func (n *node) hasPort() bool {
	if n.NAT != NATNone {
		return n.Router.isAlive()
	}
	return n.Init.isAlive()
}

// maxDelay limits a link's delay. Longer delays would only fill the queue.
const maxDelay = 10 * time.Second

// Link changes the link of a node.
func (l *Lab) Link(ctx context.Context, name string, change LinkChange) error {
	if change.Delay != nil && (*change.Delay < 0 || *change.Delay > maxDelay) {
		return fmt.Errorf("%w: delay %s is out of range (0 to %s)", ErrUsage, *change.Delay, maxDelay)
	}
	if change.Drop != nil && !slices.Contains([]Direction{DropNone, DropIn, DropOut}, *change.Drop) {
		return fmt.Errorf("%w: drop %q must be in, out or none", ErrUsage, *change.Drop)
	}
	if change.Loss != nil && (*change.Loss < 0 || *change.Loss > 100) {
		return fmt.Errorf("%w: loss of %g percent is out of range (0 to 100)", ErrUsage, *change.Loss)
	}
	return l.updateNode(ctx, name, func(s *state, n *node) error {
		if err := s.requireOwnPort(n); err != nil {
			return err
		}
		if change.Loss != nil {
			n.Loss = *change.Loss
		}
		if change.Drop != nil {
			n.Drop = *change.Drop
		}
		if change.Delay != nil && *change.Delay != n.Delay {
			n.Delay = *change.Delay
			if n.Init.isAlive() { // otherwise applied at boot
				if err := l.applyDelay(ctx, s, n); err != nil {
					return err
				}
			}
		}
		if err := s.writeFilter(); err != nil {
			return err
		}
		if change.Down == nil {
			return nil
		}
		n.LinkDown = *change.Down
		if !n.hasPort() {
			return nil // applied at boot
		}
		h, err := s.netlink()
		if err != nil {
			return err
		}
		defer h.Close()
		port := portName(s.Subnet, n.Number)
		if !n.LinkDown {
			return linkUp(h, port)
		}
		link, err := h.LinkByName(port)
		if err == nil {
			err = h.LinkSetDown(link)
		}
		if err != nil {
			return fmt.Errorf("set the link state of %s: %w", name, err)
		}
		return nil
	})
}

// Partition isolates the groups from each other, replacing any earlier partition. Nodes in no group can reach all
// nodes. Group membership survives power cuts and reboots.
func (l *Lab) Partition(ctx context.Context, groups ...[]string) error {
	return l.partition(ctx, false, groups)
}

// PartitionOneWay drops frames from each group to later groups, but not in the opposite direction. It replaces any
// earlier partition.
func (l *Lab) PartitionOneWay(ctx context.Context, groups ...[]string) error {
	return l.partition(ctx, true, groups)
}

func (l *Lab) partition(ctx context.Context, oneWay bool, groups [][]string) error {
	if len(groups) < 2 {
		return fmt.Errorf("%w: a partition needs at least two groups", ErrUsage)
	}
	return l.update(ctx, func(s *state) error {
		seen := map[string]bool{}
		for _, group := range groups {
			if len(group) == 0 {
				return fmt.Errorf("%w: a group of the partition is empty", ErrUsage)
			}
			for _, name := range group {
				n, err := s.node(name)
				if err == nil {
					err = s.requireOwnPort(n)
				}
				if err != nil {
					return err
				}
				if seen[name] {
					return fmt.Errorf("%w: %s is listed twice in the partition", ErrUsage, name)
				}
				seen[name] = true
			}
		}
		s.Partition, s.OneWay = groups, oneWay
		return s.writeFilter()
	})
}

// Heal removes the partition and all packet loss and delays, and brings every link up.
func (l *Lab) Heal(ctx context.Context) error {
	return l.update(ctx, func(s *state) error {
		s.Partition, s.OneWay = nil, false
		for _, n := range s.Nodes {
			n.Loss, n.Drop = 0, DropNone
			if n.Delay == 0 {
				continue
			}
			n.Delay = 0
			if n.Init.isAlive() {
				if err := l.applyDelay(ctx, s, n); err != nil {
					return err
				}
			}
		}
		if err := s.writeFilter(); err != nil {
			return err
		}
		h, err := s.netlink()
		if err != nil {
			return err
		}
		defer h.Close()
		for _, n := range s.Nodes {
			n.LinkDown = false
			if !n.hasPort() {
				continue
			}
			if err := linkUp(h, portName(s.Subnet, n.Number)); err != nil {
				return err
			}
		}
		return nil
	})
}

// ParsePartition parses a partition argument: groups separated by '|', nodes by ','.
func ParsePartition(text string) ([][]string, error) {
	var groups [][]string
	for part := range strings.SplitSeq(text, "|") {
		var group []string
		for name := range strings.SplitSeq(part, ",") {
			name = strings.TrimSpace(name)
			if _, ok := nodeNumber(name); !ok {
				return nil, fmt.Errorf("%w: partition %q: %q is not a node name; expected a value "+
					"such as n1,n2|n3", ErrUsage, text, name)
			}
			group = append(group, name)
		}
		groups = append(groups, group)
	}
	if len(groups) < 2 {
		return nil, fmt.Errorf("%w: partition %q needs at least two groups, as in n1,n2|n3", ErrUsage, text)
	}
	return groups, nil
}
