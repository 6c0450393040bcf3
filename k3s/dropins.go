package k3s

import (
	"errors"
	"fmt"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/host"
	"github.com/muster-edge/muster/k3s/upstream"
)

// The drop-ins sort before the user's files, which therefore override them.
const (
	kubeletDropIn    = upstream.KubeletDropInDir + "/05-muster.conf"
	containerdDropIn = upstream.ContainerdDropInDir + "/05-muster.toml"
)

// By default the kubelet keeps unused images until the disk is 85% full, which is where the site becomes degraded. K3s
// pins the images that it imports, and a bundle's can be pulled again from the node itself.
//
// K3s reserves nothing, so pods could take the memory and PIDs that it and the agent need (k3s#838). The kubelet limits
// the cgroup of all pods to what is not reserved.
const kubeletConfig = `# Written by muster.
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
imageGCHighThresholdPercent: 75
imageGCLowThresholdPercent: 70
systemReserved: {memory: %dMi, pid: "1000"}
podPidsLimit: 4096
`

// reservedMemory returns bytes. It is the same for every role, so that a node's pods still fit after its promotion.
func reservedMemory(total uint64) uint64 { return min(total/4, 1536<<20) }

// By default containerd records a layer as unpacked before its files are on disk, so a power cut breaks the image
// permanently (containerd#9497). The first setting covers pulled images, and the second imported ones.
const containerdConfig = `# Written by muster.
version = 3

[plugins.'io.containerd.cri.v1.images']
image_pull_with_sync_fs = true

[plugins.'io.containerd.service.v1.diff-service']
sync_fs = true
`

// writeDropIns configures the kubelet and containerd for their next start.
func writeDropIns(root string) error {
	memory, _ := host.Memory(root + "/")
	kubelet := fmt.Appendf(nil, kubeletConfig, reservedMemory(memory)>>20)
	_, kubeletErr := durable.WriteIfChanged(root+kubeletDropIn, kubelet, 0o600)
	_, containerdErr := durable.WriteIfChanged(root+containerdDropIn, []byte(containerdConfig), 0o600)
	if err := errors.Join(kubeletErr, containerdErr, syncCgroupDropIn(root)); err != nil {
		return fmt.Errorf("configure the kubelet and containerd: %w", err)
	}
	return nil
}
