package agent

import (
	"context"
	"os"
	"path/filepath"

	"github.com/muster-edge/muster/e2e/k3slab/pki"
	"github.com/muster-edge/muster/e2e/k3slab/pods"
	"github.com/muster-edge/muster/e2e/k3slab/registries"
	"github.com/muster-edge/muster/e2e/k3slab/supervisor"
)

// Hollow reports whether nodes only simulate pods, for sites too large to run real ones.
func Hollow() bool { return os.Getenv("K3SLAB_HOLLOW") != "" }

// AddonsDir returns the output of e2e/addons/build, or "" if CoreDNS is the only add-on.
func AddonsDir() string { return os.Getenv("K3SLAB_ADDONS") }

// runPods runs a real kubelet, container runtime and pod network until ctx is done.
func (n *Node) runPods(ctx context.Context, mirrors *registries.Config) error {
	taints, err := parseTaints(n.Options.List("node-taint"))
	if err != nil {
		return err
	}
	authority, err := n.Supervisor.ClientCA(ctx)
	if err != nil {
		return endOf(ctx, err)
	}
	if err := pki.WriteFile(n.path("client-ca.crt"), authority, 0o644); err != nil {
		return err
	}
	if err := n.fetchCertificates(ctx, supervisor.ControllerCertificate); err != nil {
		return endOf(ctx, err)
	}
	node := pods.Node{
		Name: n.Host.Name, IPs: n.Host.IPs, DataDir: n.Host.DataDir, Interface: n.Options.Get("flannel-iface", ""),
		ClusterCIDR: n.cluster.ClusterIPRange, ClusterDNS: n.cluster.ClusterDNS,
		NoFlannel: n.cluster.FlannelBackend == "none", CloudProvider: n.cloudProvider(),
		Labels: parseLabels(n.Options.List("node-label")), Taints: taints,
		ClientCA: n.path("client-ca.crt"), Kubelet: n.path("kubelet.kubeconfig"), Proxy: n.path("kubeproxy.kubeconfig"),
		KubeletArgs: n.Options.List("kubelet-arg"),
		Registries:  mirrors.ContainerdConfig(n.path(hostsDir)),
	}
	if dir := AddonsDir(); dir != "" {
		node.AddonImages = filepath.Join(dir, "images")
	}
	node.ServingCert, node.ServingKey = pki.Pair(n.path(supervisor.ServingCertificate))
	if node.Controller, err = n.writeKubeconfig("k3scontroller", supervisor.ControllerCertificate); err != nil {
		return err
	}
	return node.Run(ctx)
}
