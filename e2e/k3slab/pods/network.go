package pods

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/flannel-io/flannel/pkg/backend"
	_ "github.com/flannel-io/flannel/pkg/backend/vxlan" // registers itself
	"github.com/flannel-io/flannel/pkg/ip"
	"github.com/flannel-io/flannel/pkg/ipmatch"
	"github.com/flannel-io/flannel/pkg/subnet"
	"github.com/flannel-io/flannel/pkg/subnet/kube"
	"github.com/flannel-io/flannel/pkg/trafficmngr/iptables"

	"github.com/muster-edge/muster/e2e/k3slab/host"
)

const (
	flannelRetry = 500 * time.Millisecond
	// rulesEvery is flannel's iptables resync interval, in seconds.
	rulesEvery = 60
)

// runNetwork runs flannel, and writes the CNI configuration once the node has a subnet. Only then does the kubelet
// report the node Ready.
func (n Node) runNetwork(ctx context.Context) error {
	manager, err := n.subnets(ctx)
	if err != nil {
		return endOf(ctx, fmt.Errorf("flannel: %w", err))
	}
	network, err := manager.GetNetworkConfig(ctx)
	if err != nil {
		return endOf(ctx, fmt.Errorf("flannel: read its configuration: %w", err))
	}
	device, err := n.device()
	if err != nil {
		return fmt.Errorf("flannel: %w", err)
	}
	vxlan, err := backend.NewManager(ctx, manager, device).GetBackend(network.BackendType)
	if err != nil {
		return fmt.Errorf("flannel: %w", err)
	}
	var running sync.WaitGroup
	joined, err := joinNetwork(ctx, vxlan, &running, network)
	if err != nil {
		return endOf(ctx, err)
	}
	rules := &iptables.IPTablesManager{}
	if err := rules.Init(ctx); err != nil {
		return fmt.Errorf("flannel: %w", err)
	}
	none, none6 := ip.IP4Net{}, ip.IP6Net{}
	err = rules.SetupAndEnsureMasqRules(ctx, network.Network, none, none, network.IPv6Network, none6, none6,
		joined.Lease(), rulesEvery, false)
	if err != nil {
		return fmt.Errorf("flannel: masquerade the pods' packets: %w", err)
	}
	rules.SetupAndEnsureForwardRules(ctx, network.Network, network.IPv6Network, rulesEvery)
	// As in K3s's pkg/agent/flannel/flannel.go.
	err = subnet.WriteSubnetFile("/run/flannel/subnet.env", network, true, joined.Lease().Subnet, none6, joined.MTU())
	if err != nil {
		return fmt.Errorf("flannel: %w", err)
	}
	if err := n.writeCNI(joined.Lease().Subnet.String(), joined.MTU()); err != nil {
		return fmt.Errorf("flannel: %w", err)
	}
	slog.Info("flannel runs", "device", device.Iface.Name, "address", device.ExtAddr, "subnet", joined.Lease().Subnet,
		"mtu", joined.MTU())
	joined.Run(ctx)
	running.Wait()
	return endOf(ctx, errors.New("flannel exited"))
}

// subnets returns flannel's subnet manager, which uses Node annotations.
func (n Node) subnets(ctx context.Context) (subnet.Manager, error) {
	config := n.path("etc", "flannel", "net-conf.json")
	if err := os.MkdirAll(filepath.Dir(config), 0o755); err != nil {
		return nil, err
	}
	text := fmt.Sprintf(`{"Network": %q, "EnableIPv4": true, "Backend": {"Type": "vxlan"}}`, n.ClusterCIDR)
	if err := os.WriteFile(config, []byte(text), 0o644); err != nil {
		return nil, err
	}
	if err := os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0); err != nil {
		return nil, err
	}
	if err := os.Setenv("NODE_NAME", n.Name); err != nil { // flannel requires it
		return nil, err
	}
	return kube.NewSubnetManager(ctx, "", n.Controller, "flannel.alpha.coreos.com", config, false)
}

// device returns the interface for traffic to other nodes' pods.
func (n Node) device() (*backend.ExternalInterface, error) {
	family, err := ipmatch.GetIPFamily(true, false)
	if err != nil {
		return nil, err
	}
	name := n.Interface
	if name == "" {
		name = n.IPs[0]
	}
	return ipmatch.LookupExtIface(name, "", "", family, ipmatch.PublicIPOpts{})
}

// joinNetwork waits until the node is registered and has its subnet.
func joinNetwork(
	ctx context.Context, b backend.Backend, running *sync.WaitGroup, network *subnet.Config,
) (backend.Network, error) {
	for {
		joined, err := b.RegisterNetwork(ctx, running, network)
		if err == nil {
			return joined, nil
		}
		slog.Info("flannel waits", "for", err)
		if err := host.Pause(ctx, flannelRetry); err != nil {
			return nil, err
		}
	}
}

// writeCNI writes the configuration that flannel's CNI plugin would pass to the bridge plugin.
func (n Node) writeCNI(subnet string, mtu int) error {
	type object = map[string]any
	text, err := json.MarshalIndent(object{
		"name": "cbr0", "cniVersion": "1.0.0",
		"plugins": []object{
			{
				"type": "bridge", "bridge": "cni0", "mtu": mtu, "hairpinMode": true, "forceAddress": true,
				"isDefaultGateway": true,
				"ipam": object{
					"type": "host-local", "ranges": [][]object{{{"subnet": subnet}}},
					"routes": []object{{"dst": n.ClusterCIDR}},
				},
			},
			{"type": "portmap", "capabilities": object{"portMappings": true}},
		},
	}, "", "  ")
	if err != nil {
		return err
	}
	return os.WriteFile(n.path("etc", "cni", "net.d", "10-flannel.conflist"), text, 0o644)
}
