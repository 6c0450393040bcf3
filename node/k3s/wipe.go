package k3s

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/node/k3s/pods"
	"github.com/muster-edge/muster/node/k3s/upstream"
)

// wipedPaths is what ties a node to a cluster: datastore, server
// certificates and credentials, the node password, and the tokens in our own
// configuration. Manifests stay: they are the user's, or K3s's own.
var wipedPaths = []string{
	configFile, cgroupV1DropIn, upstream.AdminKubeconfig, upstream.NodeDir,
	upstream.DatabaseDir, upstream.ServerDir + "/tls", upstream.CredDir, upstream.ServerToken,
	upstream.ServerDir + "/agent-token", upstream.ServerDir + "/node-token",
	// Pods that start before flannel writes it anew would be given addresses that lead to another node.
	upstream.FlannelDir, upstream.RunDir,
}

// ClusterData are what a node has of its cluster and could not get again: the datastore and keys of a server, and the
// password by which the cluster knows the node.
func ClusterData() []string { return []string{upstream.NodeDir, upstream.ServerDir} }

const (
	// cniStateDir belongs to all who use CNI's plugins: Podman and nerdctl keep there which
	// container has which address.
	cniStateDir = "/var/lib/cni"
	// preservedStoragePrefix is the prefix of directories with volumes from earlier wipes. They are beside upstream.StorageDir,
	// or inside it if it is a mount point.
	preservedStoragePrefix = "storage-"
)

// podIPAMPaths is K3s's own part of cniStateDir. Another cluster gives this node another range.
var podIPAMPaths = []string{
	cniStateDir + "/networks/" + upstream.PodNetwork, cniStateDir + "/flannel", cniStateDir + "/results/" + upstream.PodNetwork + "-*",
	cniStateDir + "/results/cni-loopback-*",
}

// preservedAgentFiles are images, the unpacked ones and those that an airgapped node was
// given as files and could not get again. Of its folder etc, preservedEtcFiles is what the
// user has the kubelet and containerd do; K3s writes its own part of that anew.
var (
	preservedAgentFiles = []string{"containerd", "images", "etc"}
	preservedEtcFiles   = []string{"kubelet.conf.d", "containerd"}
)

const (
	podLogDir = "/var/log/pods"
	// containerLogDir are links to those.
	containerLogDir = "/var/log/containers"
)

// preservedKubeletFiles is what a person puts into the kubelet's folder: credentials of registries, and
// profiles that pods name.
var preservedKubeletFiles = []string{"config.json", "seccomp"}

// Where datastores are set aside. That of a disk from elsewhere may be the only one of its cluster, so none of this
// cluster's takes its place.
const (
	replacedServerDir = upstream.DataDir + "/server-replaced"
	corruptServerDir  = upstream.DataDir + "/server-corrupt"
	// partialSuffix is the suffix of a file or directory that is still being filled.
	partialSuffix = ".partial"
)

// wipe removes what ties the node to its cluster and moves local volumes aside,
// unless it returns. It is idempotent: what is gone already is no error, and a wipe
// that was interrupted is finished by the next.
func wipe(root string, rejoining bool, now time.Time) (kept string, err error) {
	if !rejoining { // first what cannot be made again
		kept, err = preserveVolumes(root, now)
	}
	if err != nil {
		return "", fmt.Errorf("wipe K3s: keep local volumes: %w", err)
	}
	var errs error
	for _, path := range wipedPaths {
		errs = errors.Join(errs, remove(root+path))
	}
	errs = errors.Join(errs, removeMatching(root, upstream.TLSBackups), removeMatching(root, podIPAMPaths...),
		removeAllExcept(root+upstream.AgentDir, preservedAgentFiles), removeAllExcept(root+upstream.AgentDir+"/etc", preservedEtcFiles))
	if !rejoining { // the cluster may still have pods for a node that does
		errs = errors.Join(errs, removeAllExcept(root+pods.KubeletDir, preservedKubeletFiles), remove(root+podLogDir),
			remove(root+containerLogDir))
	}
	if errs != nil {
		return kept, fmt.Errorf("wipe K3s: %w", errs)
	}
	return kept, nil
}

// ArchiveDatastore moves the datastore of a server that does not run, and the keys that go with
// it, beside K3s's own folder, in place of what an earlier call left there, and returns
// where. It returns "" when there is no datastore.
func ArchiveDatastore() (string, error) { return archiveDatastore("", replacedServerDir) }

func archiveDatastore(root, to string) (string, error) {
	staging := root + to + partialSuffix
	if !hasDatastore(root) && !exists(staging) {
		return "", nil
	}
	err := os.MkdirAll(staging, 0o700)
	for _, name := range []string{"token", "cred", "tls", "db"} {
		if from := root + upstream.ServerDir + "/" + name; err == nil && exists(from) {
			err = os.Rename(from, filepath.Join(staging, name))
			if errors.Is(err, unix.EBUSY) { // on a disk of its own, which the wipe empties
				err = nil
			}
		}
	}
	if err == nil {
		err = remove(root + to)
	}
	if err == nil {
		err = os.Rename(staging, root+to)
	}
	if err != nil {
		return "", fmt.Errorf("set the datastore aside: %w", err)
	}
	return to, nil
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// removeMatching removes whatever the patterns match.
func removeMatching(root string, patterns ...string) error {
	var errs error
	for _, pattern := range patterns {
		paths, err := filepath.Glob(root + pattern)
		errs = errors.Join(errs, err)
		for _, path := range paths {
			errs = errors.Join(errs, remove(path))
		}
	}
	return errs
}

// removeAllExcept empties a folder, if it is there, of all but these.
func removeAllExcept(dir string, kept []string) error {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, entry := range entries {
		if !slices.Contains(kept, entry.Name()) {
			err = errors.Join(err, remove(filepath.Join(dir, entry.Name())))
		}
	}
	return err
}

// remove is os.RemoveAll but for a mount point, which stays and is empty then.
func remove(path string) error {
	err := os.RemoveAll(path)
	if errors.Is(err, unix.EBUSY) {
		if entries, readErr := os.ReadDir(path); readErr == nil && len(entries) == 0 {
			return nil
		}
	}
	return err
}

// HasEverRun tells whether K3s ever ran on this machine. If not, the kubelet's folder and pods are of another Kubernetes. A node
// that was removed from its site has wiped the data, and the note in the run directory says that the kernel's settings are
// still those of K3s.
func HasEverRun(runDir string) bool {
	return exists(upstream.DataDir) || exists(filepath.Join(runDir, SysctlBackupFile))
}

// HasVolumes tells whether pods keep data on this machine's disk.
func HasVolumes() bool { return hasVolumes("") }

func hasVolumes(root string) bool {
	entries, err := os.ReadDir(root + upstream.StorageDir)
	if err != nil {
		return false // none, or nothing that can be said
	}
	return slices.ContainsFunc(entries, func(entry os.DirEntry) bool {
		return !strings.HasPrefix(entry.Name(), preservedStoragePrefix)
	})
}

// preserveVolumes moves the local volumes aside and returns where they are now, ""
// when there are none.
func preserveVolumes(root string, now time.Time) (string, error) {
	entries, err := os.ReadDir(root + upstream.StorageDir)
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	if err != nil {
		return "", err
	}
	var volumes []string
	for _, entry := range entries {
		if !strings.HasPrefix(entry.Name(), preservedStoragePrefix) {
			volumes = append(volumes, entry.Name())
		}
	}
	if len(volumes) == 0 {
		return "", nil
	}
	name := preservedStoragePrefix + now.UTC().Format("20060102T150405.000Z")
	kept := filepath.Join(upstream.DataDir, name)
	err = os.Rename(root+upstream.StorageDir, root+kept)
	if err == nil {
		return kept, nil
	}
	if !errors.Is(err, unix.EBUSY) && !errors.Is(err, unix.EXDEV) {
		return "", err
	}
	// The volumes have a disk of their own, mounted here.
	kept = filepath.Join(upstream.StorageDir, name)
	if err := os.Mkdir(root+kept, 0o700); err != nil {
		return "", err
	}
	for _, volume := range volumes {
		if err := os.Rename(filepath.Join(root+upstream.StorageDir, volume), filepath.Join(root+kept, volume)); err != nil {
			return "", err
		}
	}
	return kept, nil
}
