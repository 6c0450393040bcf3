// Package pods runs real pods with containerd, runc, the kubelet, flannel and kube-proxy, using K3s's directories and
// settings. Components that are not libraries come from an embedded archive made by `build`.
package pods

import (
	"context"
	"path/filepath"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
)

// PauseImage is the pod sandbox image. It is embedded, because nothing can be pulled.
const PauseImage = "muster.test/pod:1"

// Node holds the node and cluster settings that the components need.
type Node struct {
	Name    string
	IPs     []string
	DataDir string // K3s's, e.g. /var/lib/rancher/k3s
	// Interface is --flannel-iface; "" selects the interface of IPs[0].
	Interface   string
	ClusterCIDR string
	ClusterDNS  string
	Labels      map[string]string
	Taints      []corev1.Taint
	// NoFlannel is --flannel-backend=none. The Node is then not Ready until the user installs a CNI.
	NoFlannel bool
	// CloudProvider is the kubelet's --cloud-provider.
	CloudProvider string

	// ClientCA is the CA file for the kubelet's clients. ServingCert and ServingKey are its serving certificate.
	ClientCA, ServingCert, ServingKey string
	// Kubeconfigs of the kubelet, of kube-proxy, and of flannel, which writes to Nodes.
	Kubelet, Proxy, Controller string
	// KubeletArgs are the user's flags, with or without dashes. They take precedence.
	KubeletArgs []string
	// Registries is the registry section of containerd's config.toml.
	Registries string
	// AddonImages is a directory of image archives to import at the start, or "".
	AddonImages string
}

// Run runs pods until ctx is done or a component exits, which stops K3s too. The pods keep running.
func (n Node) Run(ctx context.Context) error {
	bin, err := n.unpack()
	if err != nil {
		return err
	}
	runtime, err := n.startContainerd(bin)
	if err != nil {
		return err
	}
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return runtime.wait(ctx) }) // K3s also exits if containerd fails to start
	images, err := n.importImages(ctx, bin)
	if err != nil {
		group.Go(func() error { return endOf(ctx, err) })
		return group.Wait()
	}
	defer images.client.Close()
	group.Go(func() error { images.watch(ctx); return nil })
	if !n.NoFlannel {
		group.Go(func() error { return n.runNetwork(ctx) })
	}
	group.Go(func() error { return n.runProxy(ctx) })
	group.Go(func() error { return n.runKubelet(ctx) })
	return group.Wait()
}

func (n Node) path(parts ...string) string {
	return filepath.Join(append([]string{n.DataDir, "agent"}, parts...)...)
}

// endOf returns err, or nil if ctx is done.
func endOf(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return nil
	}
	return err
}
