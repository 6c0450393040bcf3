package upstream

import (
	"os"
	"path/filepath"
)

// CloudControllerUser is the only user of K3s's components whose name does not start with "system:". With several
// servers it renews a lease, and K3s exits if it cannot.
//
// Source: pkg/daemons/control/deps/deps.go (genClientCerts), read for about v1.34; manifests/ccm.yaml, read for 2024.
//
// Test: CloudControllerHasItsOwnUser, TestLongSiteMerge_TellsK3sFromUsers.
const CloudControllerUser = "k3s-cloud-controller-manager"

// ControllerUser is an identity that all nodes share. It may read all pods and NetworkPolicies, and patch the status of
// every Node, which includes labels and annotations. NodeRestriction does not apply to it. Its only writes are flannel's,
// to flannel's annotations and the NetworkUnavailable condition. K3s exits if they fail for 30 seconds.
//
// Source: manifests/rolebindings.yaml as changed for v1.32 (k3s#11478); pkg/agent/flannel/setup.go, read for about
// v1.36; pkg/subnet/kube/kube.go in flannel v0.27.4.
//
// Test: AgentsMayPatchTheStatusOfAllNodes, TestLongStolenWorker_CannotTakeOverCluster.
const ControllerUser = "system:k3s-controller"

// ControlPlaneLabel is "true" on the Node of each server. A kubelet cannot set it.
//
// Source: pkg/server/server.go (setNodeLabelsAndAnnotations). Read for: undated.
//
// Test: TestTwoNodes_BecomeMasterAndWorker.
const ControlPlaneLabel = "node-role.kubernetes.io/control-plane"

// NodeLabels are the keys of the labels that K3s gives a new Node by itself, depending on its role and flags. Older
// releases set node-role.kubernetes.io/master.
//
// Source: pkg/server/server.go (setNodeLabelsAndAnnotations), pkg/etcd/metadata_controller.go,
// pkg/cloudprovider/instances.go, pkg/nodeconfig/nodeconfig.go and pkg/spegel/bootstrap.go. Read for: undated.
//
// Test: TestTwoNodes_BecomeMasterAndWorker.
var NodeLabels = []string{
	ControlPlaneLabel, "node-role.kubernetes.io/etcd", "node-role.kubernetes.io/master",
	"node.kubernetes.io/instance-type", "beta.kubernetes.io/instance-type",
	"egress.k3s.io/cluster", "p2p.k3s.cattle.io/enabled",
}

// HelmJobPattern matches the names of the Jobs that install and delete a HelmChart. Their account is bound to
// cluster-admin. Their pods may run on any node, tolerate no taint, and remain after they complete.
//
// Source: pkg/controllers/chart/chart.go (job, jobName) in k3s-io/helm-controller v0.17.7.
//
// Test: HelmJobAndItsPodRemain, TestLongStolenWorker_CannotTakeOverCluster.
const HelmJobPattern = "^helm-(install|delete)-"

// HelmChartsPath lists the HelmChart resources. K3s installs each as a Helm release of the same name, in
// spec.targetNamespace or else in the resource's namespace.
//
// Source: docs.k3s.io/add-ons/helm. Read for: undated.
//
// Test: MusterKnowsEveryAddon, TraefikHasAHelmReleaseSecret.
const HelmChartsPath = "/apis/helm.cattle.io/v1/helmcharts"

// BundledChartAccounts are the service accounts in kube-system that install K3s's own charts. K3s binds each to
// cluster-admin.
//
// Source: pkg/server/server.go (coreControllers), read for v1.36; manifests/traefik.yaml, read for 2024;
// manifests/gateway-api-crd.yaml, which v1.37.0 added.
//
// Test: TestLongSiteMerge_TellsK3sFromUsers.
var BundledChartAccounts = []string{"helm-traefik", "helm-traefik-crd", "helm-gateway-api-crd"}

// AddonAPIGroups are the API groups that a new cluster serves only after a while. Most come from the charts traefik-crd
// and gateway-api-crd, whose Jobs need a Ready Node and an image.
//
// Source: manifests/traefik.yaml and the crds of Traefik's chart 40.1.0; manifests/gateway-api-crd.yaml of v1.37.0.
//
// Test: ServedKindsAreServed, TestLongAddons_ServeBundleOnNewSite.
var AddonAPIGroups = []string{
	"traefik.io", "hub.traefik.io", "gateway.networking.k8s.io", "gateway.networking.x-k8s.io",
	"helm.cattle.io", "k3s.cattle.io",
}

// Addons names the Deployments and the HelmCharts that K3s brings, all in kube-system. Traefik is both. The Job
// HelmInstallJobPrefix+NAME installs a HelmChart, and is replaced when that or its HelmChartConfig changes. It retries
// a failure in the same pod, and stays after it has completed.
//
// Source: K3s's manifests directory; pkg/controllers/chart/chart.go (job) in k3s-io/helm-controller v0.17.7.
//
// Test: MusterKnowsEveryAddon, HelmChartConfigChangesTraefik, TestLongAddons_ServeBundleOnNewSite.
var Addons = []string{CoreDNS, "local-path-provisioner", "metrics-server", "traefik", "traefik-crd", "gateway-api-crd"}

// ManifestsDir holds the manifests that a server applies, also in subdirectories. It applies every file when it starts,
// whichever server applied that name last, and then each file that changes, within 15 seconds. It deletes the objects
// that a file of that name had and this one lacks, but not the objects of a deleted file. It ignores names that start
// with a dot.
//
// Source: pkg/deploy/controller.go (start, listFilesIn, deploy), read for about v1.36; pkg/apply (compareSets) in
// rancher/wrangler, undated.
//
// Test: ManifestsAreApplied, ChangedManifestIsUpdatedAndPruned, TestLongImage_BringsItsManifests.
const ManifestsDir = ServerDir + "/manifests"

// ManifestExtensions are those of the files in [ManifestsDir] that K3s applies.
//
// Source: pkg/deploy/controller.go (shouldSkipFile), read for about v1.36.
//
// Test: ManifestsAreApplied.
var ManifestExtensions = []string{".yaml", ".yml", ".json"}

// addonManifests are the files from which K3s creates the Deployments that no Helm chart installs.
var addonManifests = map[string]string{
	CoreDNS:                  "coredns.yaml",
	"local-path-provisioner": "local-storage.yaml",
	"metrics-server":         "metrics-server/metrics-server-deployment.yaml",
}

// IsAddonEnabled reports whether the server at root deploys one of the [Addons] from a manifest. K3s writes the bundled
// manifests at each start, deletes those that are disabled, and ignores those that have a .skip file.
//
// Source: pkg/deploy/stage.go and pkg/deploy/controller.go (listFilesIn).
//
// Test: BundledCoreDNSIsDeployed.
func IsAddonEnabled(root, name string) bool {
	file, hasManifest := addonManifests[name]
	exists := func(file string) bool {
		_, err := os.Stat(filepath.Join(root, ManifestsDir, file))
		return err == nil
	}
	isSkipped := exists(file+".skip") || exists(filepath.Base(file)+".skip")
	return hasManifest && exists(file) && !isSkipped
}

// HelmInstallJobPrefix is described at [Addons].
//
// Test: HelmJobAndItsPodRemain.
const HelmInstallJobPrefix = "helm-install-"

// DNSPodSelector selects CoreDNS's pods in kube-system. An update stops one before its replacement is ready.
//
// Source: manifests/coredns.yaml. Read for K3s of 2021 and 2024.
//
// Test: BundledCoreDNSIsDeployed, TestReleaseRollout_AirGappedK3sUpgradeKeepsClusterDNS.
const DNSPodSelector = "k8s-app=kube-dns"

// CoreDNS is the name of cluster DNS's Deployment in kube-system, and of the add-on that applies it. AddonAnnotation
// names the add-on of an object.
//
// The manifest sets no replica count, and K3s applies it with a three-way merge, so a count that another client sets is
// kept. Its topology spread constraint keeps a second pod off a node while any other Node has none, even one that is
// down, cordoned or tainted. A rolling update can still leave two on one node.
//
// Source: manifests/coredns.yaml, read for 2024; pkg/deploy/controller.go, read for about v1.36.
//
// Test: BundledCoreDNSIsDeployed, CoreDNSKeepsItsReplicaCount.
const (
	CoreDNS         = "coredns"
	AddonAnnotation = "objectset.rio.cattle.io/owner-name"
)

// AirGapArchives matches the archives of a K3s release with the images of its add-ons. Each server applies its own
// release's add-on manifests to the whole cluster when it starts, so every node needs the new archive first.
//
// K3s imports a file that appears in ImagesDir within seconds, if its extension is that of an archive. It opens the file
// once and closes it after the import. Removing the file leaves the images. Releases before 2025 import only at a start.
//
// Source: docs.k3s.io/installation/airgap, pkg/deploy/controller.go, pkg/agent/containerd/watcher.go and containerd.go
// (preloadFile). Read for K3s of 2025 and 2026.
//
// Test: LinkedImageArchiveIsImportedWhileRunning, TestReleaseRollout_AirGappedK3sUpgradeKeepsClusterDNS.
const AirGapArchives = "k3s-airgap-images*"

// EvictionPercent is the share of free disk space below which K3s's kubelet evicts pods.
//
// Source: pkg/daemons/agent/agent.go (defaultKubeletConfig).
//
// Test: KubeletHasTheEvictionThreshold.
const EvictionPercent = 5
