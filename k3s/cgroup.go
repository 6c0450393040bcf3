package k3s

import (
	"fmt"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/k3s/upstream"
)

// cgroupV1DropIn sorts after K3s's 00-k3s-defaults.conf and before the user's files, which therefore override it.
const cgroupV1DropIn = upstream.KubeletDropInDir + "/05-muster-cgroup-v1.conf"

const cgroupV1Config = `# Written by muster while this machine uses cgroup v1.
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
failCgroupV1: false
`

// UsesCgroupV1 reports whether the machine at root mounts cgroup v1, alone or in hybrid mode.
func UsesCgroupV1(root string) bool {
	const mount = "/sys/fs/cgroup"
	return exists(root+mount) && !exists(root+mount+"/cgroup.controllers")
}

// syncCgroupDropIn lets the kubelet start on cgroup v1, and removes that setting on cgroup v2.
// The file is safe for every K3s version; see [upstream.KubeletDropInDir].
func syncCgroupDropIn(root string) error {
	path := root + cgroupV1DropIn
	if UsesCgroupV1(root) {
		if _, err := durable.WriteIfChanged(path, []byte(cgroupV1Config), 0o600); err != nil {
			return fmt.Errorf("allow the kubelet to run on cgroup v1: %w", err)
		}
		return nil
	}
	if err := durable.RemoveIfExists(path); err != nil {
		return fmt.Errorf("remove the kubelet's cgroup v1 setting: %w", err)
	}
	return nil
}
