package upstream

// ContainerdDropInDir holds *.toml files that containerd merges into the configuration that K3s generates. A K3s from
// before March 2026 ignores it, and so does a user's template that does not include "base".
//
// Source: the line "imports" of ContainerdConfigTemplateV3 in pkg/agent/templates/templates.go, as k3s#13680 quotes it.
// Read for: 2026.
//
// Test: ContainerdImportsDropIns, TestLongImages_SurvivePowerCutAndDamage.
const ContainerdDropInDir = AgentDir + "/etc/containerd/config-v3.toml.d"

// The state of containerd and the kubelet, which both rebuild if it is missing.
//
// Source: core/metadata/buckets.go and core/snapshots/storage/bolt.go in containerd v2.2; pkg/kubelet in Kubernetes
// v1.36; docs.k3s.io/installation/airgap. Read for: undated.
//
// Test: TestLongImages_SurvivePowerCutAndDamage.
const (
	ContainerdDir = AgentDir + "/containerd"
	// ContainerdMetadata is a bbolt database. The value v1/NAMESPACE/snapshots/overlayfs/DIGEST/name names an unpacked
	// layer, which has the bucket v1/snapshots/NAME in SnapshotMetadata and its files in SnapshotsDir.
	ContainerdMetadata = ContainerdDir + "/io.containerd.metadata.v1.bolt/meta.db"
	SnapshotMetadata   = ContainerdDir + "/io.containerd.snapshotter.v1.overlayfs/metadata.db"
	SnapshotsDir       = ContainerdDir + "/io.containerd.snapshotter.v1.overlayfs/snapshots"
	// ContentDir holds the compressed layers.
	ContentDir = ContainerdDir + "/io.containerd.content.v1.content"
	// ImportCache, if the user has created it, lists the archives that K3s does not import again.
	ImportCache = ImagesDir + ".cache.json"
	// KubeletCheckpoints matches JSON files that describe running containers, such as cpu_manager_state. The kubelet
	// exits if one of them is damaged.
	KubeletCheckpoints = "/var/lib/kubelet/*_state"
)
