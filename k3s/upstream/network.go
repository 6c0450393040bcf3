package upstream

import (
	"context"
	"errors"
	"net"
	"syscall"
	"time"
)

// APIPort serves both the Kubernetes API and K3s's supervisor, through which nodes join. It listens on all addresses.
//
// Source: pkg/cli/cmds/server.go, pkg/cli/server/server.go. Read for: about v1.34, about v1.37.
//
// Test: TestTwoNodes_BecomeMasterAndWorker.
const APIPort = "6443"

// Endpoints on the loopback interface. In an IPv6-only cluster K3s uses [::1] instead, so connect with [Dial]. Its
// certificates cover both addresses. Ports 2381 and 2382 are etcd's too.
//
// Source: pkg/etcd/etcd.go (listenClientURLs, listenPeerURLs), read for v1.36; pkg/daemons/agent/agent.go
// (defaultKubeletConfig) and pkg/cli/server/server.go, read for about v1.34.
//
// Test: EtcdServesClientsOnLoopback, KubeletServesHealthzOnLoopback, TestLongTwoMasters_SurviveLossOfEither.
const (
	EtcdClientURL     = "https://127.0.0.1:2379"
	EtcdPeerURL       = "https://127.0.0.1:2380"
	KubeletHealthzURL = "http://127.0.0.1:10248/healthz"
)

// dialTimeout is ample for this machine and for another master.
const dialTimeout = 3 * time.Second

// Dial connects to an address. If 127.0.0.1 refuses the connection, it tries the same port on [::1].
//
// Test: TestLongTwoMasters_SurviveLossOfEither.
func Dial(ctx context.Context, network, address string) (net.Conn, error) {
	return dial(ctx, network, address, "::1")
}

func dial(ctx context.Context, network, address, fallback string) (net.Conn, error) {
	dialer := net.Dialer{Timeout: dialTimeout}
	conn, err := dialer.DialContext(ctx, network, address)
	if host, port, _ := net.SplitHostPort(address); host == "127.0.0.1" && errors.Is(err, syscall.ECONNREFUSED) {
		if conn, err := dialer.DialContext(ctx, network, net.JoinHostPort(fallback, port)); err == nil {
			return conn, nil
		}
	}
	return conn, err
}

// What the pod network leaves on a machine after K3s has stopped.
//
// Source: k3s-killall.sh in install.sh, pkg/agent/flannel/setup_linux.go. Read for: undated.
//
// Test: AgentFilesAreWhereMusterExpectsThem.
const (
	// PodNetwork is the network's name in the CNI configuration.
	PodNetwork = "cbr0"
	// PodBridge has the host side of each pod's interface.
	PodBridge = "cni0"
	// PodNamespaces matches the mounts of the pods' network namespaces.
	PodNamespaces = "/run/netns/cni-*"
	// FlannelDir holds subnet.env, which names the networks of the cluster and of this node.
	FlannelDir = "/run/flannel"
)

// Interfaces are the network interfaces that K3s can create. The source is that of [PodBridge].
//
// Test: AgentFilesAreWhereMusterExpectsThem.
var Interfaces = []string{PodBridge, "flannel.1", "flannel-v6.1", "flannel-wg", "flannel-wg-v6", "kube-ipvs0"}
