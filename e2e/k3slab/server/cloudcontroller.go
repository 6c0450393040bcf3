package server

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/uuid"
	"k8s.io/client-go/kubernetes"
	typedcorev1 "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/tools/leaderelection"
	"k8s.io/client-go/tools/leaderelection/resourcelock"
	cliflag "k8s.io/component-base/cli/flag"
	componentconfig "k8s.io/component-base/config"
	componentoptions "k8s.io/component-base/config/options"

	"github.com/muster-edge/muster/e2e/k3slab/host"
	"github.com/muster-edge/muster/e2e/k3slab/shutdown"
)

const (
	// cloudController names the controller's user and its lease. It is the only user of K3s without the prefix
	// "system:" (pkg/daemons/control/deps/deps.go, genClientCerts).
	cloudController = "k3s-cloud-controller-manager"
	// cloudControllerFiles is in the name of its certificate. The name of its kubeconfig omits "k3s-".
	cloudControllerFiles = "k3s-cloud-controller"

	uninitialized = "node.cloudprovider.kubernetes.io/uninitialized"
)

// hasCloudController reports whether the cloud controller manager runs. ServiceLB is a part of it, so
// --disable-cloud-controller alone turns off only its node controllers (pkg/daemons/control/server.go).
func (s *server) hasCloudController() bool {
	return !s.options.Is("disable-cloud-controller") || !slices.Contains(s.options.Split("disable"), "servicelb")
}

// runCloudController initializes Nodes and runs ServiceLB, as K3s's cloud controller manager does. If there can be
// other servers it needs a lease, and the process exits if it loses the lease.
func (s *server) runCloudController(ctx context.Context) error {
	config, err := s.clientConfig(cloudControllerFiles)
	if err != nil {
		return err
	}
	election, err := electionConfig(s.elects(), s.options.List("kube-cloud-controller-manager-arg"))
	if err != nil {
		return fmt.Errorf("cloud-controller-manager exited: %w", err)
	}
	config.Timeout = election.RenewDeadline.Duration / 2 // as in resourcelock.NewFromKubeconfig
	client, err := kubernetes.NewForConfig(config)
	if err != nil {
		return err
	}
	nodes := client.CoreV1().Nodes()
	for { // until the deploy controller has applied ccm.yaml
		if _, err := nodes.List(ctx, metav1.ListOptions{ResourceVersion: "0"}); err == nil {
			break
		}
		if err := host.Pause(ctx, readyPoll); err != nil {
			return err
		}
	}
	lead := func(ctx context.Context) {
		var controllers sync.WaitGroup
		if !s.options.Is("disable-cloud-controller") {
			controllers.Go(func() { initializeNodes(ctx, nodes) })
		}
		controllers.Go(func() { s.runServiceLB(ctx, client) })
		controllers.Wait()
	}
	if !election.LeaderElect {
		lead(ctx)
		return nil
	}
	elector, err := leaderelection.NewLeaderElector(leaderelection.LeaderElectionConfig{
		Lock: &resourcelock.LeaseLock{
			LeaseMeta:  metav1.ObjectMeta{Namespace: metav1.NamespaceSystem, Name: cloudController},
			Client:     client.CoordinationV1(),
			LockConfig: resourcelock.ResourceLockConfig{Identity: s.host.Name + "_" + string(uuid.NewUUID())},
		},
		LeaseDuration: election.LeaseDuration.Duration,
		RenewDeadline: election.RenewDeadline.Duration,
		RetryPeriod:   election.RetryPeriod.Duration,
		Callbacks: leaderelection.LeaderCallbacks{
			OnStartedLeading: lead,
			OnStoppedLeading: func() {},
		},
	})
	if err != nil {
		return err
	}
	elector.Run(ctx)
	return endOf(ctx, shutdown.Fatal(errors.New("cloud-controller-manager: leaderelection lost")))
}

// electionConfig returns the defaults of K3s and k8s.io/cloud-provider, overridden by the leader-elect flags in args
// (cloudControllerManager in pkg/daemons/control/server.go).
func electionConfig(elects bool, args []string) (componentconfig.LeaderElectionConfiguration, error) {
	election := componentconfig.LeaderElectionConfiguration{
		LeaderElect:   elects,
		LeaseDuration: metav1.Duration{Duration: 15 * time.Second},
		RenewDeadline: metav1.Duration{Duration: 10 * time.Second},
		RetryPeriod:   metav1.Duration{Duration: 2 * time.Second},
	}
	var sets cliflag.NamedFlagSets
	componentoptions.BindLeaderElectionFlags(&election, sets.FlagSet("leader election"))
	args = slices.DeleteFunc(slices.Clone(args), func(arg string) bool {
		return !strings.HasPrefix(strings.TrimLeft(arg, "-"), "leader-elect")
	})
	err := parseInto(sets, nil, args)
	return election, err
}

func initializeNodes(ctx context.Context, nodes typedcorev1.NodeInterface) {
	for host.Pause(ctx, reconcileEvery) == nil {
		list, err := nodes.List(ctx, metav1.ListOptions{ResourceVersion: "0"})
		if err != nil {
			slog.Warn("listing the nodes", "error", err)
			continue
		}
		for i := range list.Items {
			if err := initializeNode(ctx, nodes, &list.Items[i]); err != nil {
				slog.Warn("initializing a node", "node", list.Items[i].Name, "error", err)
			}
		}
	}
}

// initializeNode sets addresses, labels and provider ID from the agent's annotations, then removes the uninitialized
// taint.
func initializeNode(ctx context.Context, nodes typedcorev1.NodeInterface, node *corev1.Node) error {
	addresses := nodeAddresses(node)
	if addresses == nil {
		return nil // not annotated yet
	}
	if !slices.Equal(addresses, node.Status.Addresses) {
		if err := patchNode(
			ctx, nodes, node.Name, map[string]any{"status": map[string]any{"addresses": addresses}}, "status",
		); err != nil {
			return err
		}
	}
	if patch := nodePatch(node); patch != nil {
		return patchNode(ctx, nodes, node.Name, patch)
	}
	return nil
}

func patchNode(
	ctx context.Context, nodes typedcorev1.NodeInterface, name string, patch any, subresources ...string,
) error {
	b, err := json.Marshal(patch)
	if err != nil {
		return err
	}
	_, err = nodes.Patch(ctx, name, types.MergePatchType, b, metav1.PatchOptions{}, subresources...)
	if apierrors.IsConflict(err) {
		return nil // another server was first
	}
	return err
}

func nodeAddresses(node *corev1.Node) []corev1.NodeAddress {
	var addresses []corev1.NodeAddress
	for _, from := range []struct {
		annotation string
		kind       corev1.NodeAddressType
	}{
		{"k3s.io/internal-ip", corev1.NodeInternalIP},
		{"k3s.io/external-ip", corev1.NodeExternalIP},
	} {
		for _, ip := range strings.Split(node.Annotations[from.annotation], ",") {
			if ip != "" {
				addresses = append(addresses, corev1.NodeAddress{Type: from.kind, Address: ip})
			}
		}
	}
	if len(addresses) == 0 {
		return nil
	}
	return append(addresses, corev1.NodeAddress{Type: corev1.NodeHostName, Address: node.Name})
}

// nodePatch returns the patch that initializes the node, or nil if none is needed.
func nodePatch(node *corev1.Node) map[string]any {
	want := map[string]string{"node.kubernetes.io/instance-type": "k3s"}
	missing := map[string]string{}
	for name, v := range want {
		if node.Labels[name] != v {
			missing[name] = v
		}
	}
	taints := slices.DeleteFunc(slices.Clone(node.Spec.Taints), func(t corev1.Taint) bool {
		return t.Key == uninitialized
	})
	fresh := len(taints) < len(node.Spec.Taints)
	if len(missing) == 0 && !fresh {
		return nil
	}
	// The resourceVersion prevents overwriting a concurrently added taint.
	patch := map[string]any{"metadata": map[string]any{"labels": missing, "resourceVersion": node.ResourceVersion}}
	if fresh {
		patch["spec"] = map[string]any{"taints": taints, "providerID": "k3s://" + node.Name}
	}
	return patch
}
