// Package lan builds the network on which all peers are measured: one bridge and N network namespaces with one veth
// each. The topology matches Muster's package lab, so that results are comparable.
//
// All names have the form mb-PID-LABEL-…, with the driver's PID, so that runs do not collide and Sweep can identify the
// leftovers of killed runs.
package lan

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"strconv"
	"strings"
)

// LinkName is the name of the underlay interface inside each node.
const LinkName = "eth0"

const (
	prefix   = "mb-"
	netnsDir = "/run/netns/"
)

// LAN is a bridge and its nodes. Nodes are numbered from 1.
type LAN struct {
	name  string
	nodes []*Node
}

// New builds a LAN with 1 to 250 nodes. The label distinguishes the LANs of one driver. On error, nothing is left
// behind.
func New(ctx context.Context, label string, nodes int) (*LAN, error) {
	if nodes < 1 || nodes > 250 {
		return nil, fmt.Errorf("build LAN %q: %d nodes, want 1 to 250", label, nodes)
	}
	l := &LAN{name: prefix + strconv.Itoa(os.Getpid()) + "-" + label}
	for i := 1; i <= nodes; i++ {
		l.nodes = append(l.nodes, &Node{
			namespace: fmt.Sprintf("%s-n%d", l.name, i),
			address:   netip.AddrFrom4([4]byte{192, 168, 80, byte(i)}),
		})
	}
	if err := l.build(ctx); err != nil {
		return nil, errors.Join(fmt.Errorf("build LAN %q: %w", label, err), l.Close())
	}
	return l, nil
}

// Node returns node i, starting at 1.
func (l *LAN) Node(i int) *Node { return l.nodes[i-1] }

// Nodes returns how many nodes the LAN has.
func (l *LAN) Nodes() int { return len(l.nodes) }

// Close kills all processes in the LAN's namespaces and removes them. It is idempotent.
func (l *LAN) Close() error {
	var errs []error
	for _, node := range l.nodes {
		errs = append(errs, removeNamespace(node.namespace))
	}
	return errors.Join(append(errs, removeNamespace(l.bridge()))...)
}

func (l *LAN) bridge() string { return l.name + "-sw" }

func (l *LAN) build(ctx context.Context) error {
	bridge := l.bridge()
	commands := []string{
		"netns add " + bridge,
		"-n " + bridge + " link add br0 type bridge",
		"-n " + bridge + " link set br0 up",
	}
	for i, node := range l.nodes {
		port := fmt.Sprintf("p%d", i+1)
		in := "-n " + node.namespace + " "
		commands = append(commands,
			"netns add "+node.namespace,
			in+"link set lo up",
			fmt.Sprintf("link add %s netns %s type veth peer name %s netns %s", LinkName, node.namespace, port, bridge),
			fmt.Sprintf("-n %s link set %s master br0 up", bridge, port),
			fmt.Sprintf("%saddr add %s/24 dev %s", in, node.address, LinkName),
			in+"link set "+LinkName+" up",
			// There is no default route, so mDNS needs a multicast route.
			in+"route add 224.0.0.0/4 dev "+LinkName,
		)
	}
	for _, command := range commands {
		if err := ip(ctx, command); err != nil {
			return err
		}
	}
	return nil
}

func ip(ctx context.Context, command string) error {
	output, err := exec.CommandContext(ctx, "ip", strings.Fields(command)...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("ip %s: %w: %s", command, err, strings.TrimSpace(string(output)))
	}
	return nil
}
