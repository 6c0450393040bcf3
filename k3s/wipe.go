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

	"github.com/muster-edge/muster/k3s/pods"
	"github.com/muster-edge/muster/k3s/upstream"
)

// wipedPaths tie a node to a cluster, as its datastore does: server certificates and credentials, the node password, and the
// tokens in Muster's drop-in. Manifests are kept, because they belong to the user or to K3s.
var wipedPaths = []string{
	configFile, admissionFile, cgroupV1DropIn, kubeletDropIn, containerdDropIn, upstream.AdminKubeconfig, upstream.NodeDir,
	upstream.ServerDir + "/tls", upstream.CredDir, upstream.ServerToken,
	upstream.ServerDir + "/agent-token", upstream.ServerDir + "/node-token",
	// Pods that start before flannel rewrites its directory would get addresses of another node's subnet.
	upstream.FlannelDir, upstream.RunDir, podIPAMDir,
}

const (
	// cniStateDir is shared by all users of the CNI plugins. Podman and nerdctl store their IP allocations there too.
	cniStateDir = "/var/lib/cni"
	// preservedStoragePrefix is the prefix of directories with volumes from earlier wipes. They are next to
	// upstream.StorageDir, or inside it if it is a mount point.
	preservedStoragePrefix = "storage-"
)

// podIPAMDir is where the host-local plugin allocates the addresses of K3s's pods. Another cluster assigns this node
// another subnet.
const podIPAMDir = cniStateDir + "/networks/" + upstream.PodNetwork

// podLeasePaths are the files in cniStateDir that belong to one of K3s's pods. A lease is named after its address.
//
// They omit last_reserved_ip.N, after which host-local continues to allocate. Without it, the pods of a rebooted node
// would get each other's addresses while Services still list the old ones, and requests would reach the wrong pod.
var podLeasePaths = []string{
	podIPAMDir + "/[0-9a-f]*", cniStateDir + "/flannel", cniStateDir + "/results/" + upstream.PodNetwork + "-*",
	cniStateDir + "/results/cni-loopback-*",
}

// preservedAgentFiles survive a wipe: unpacked images, and archives that an air-gapped node could not fetch again. In
// its etc directory, preservedEtcFiles hold the user's kubelet and containerd settings; K3s rewrites its own files
// there.
var (
	preservedAgentFiles = []string{"containerd", "images", "etc"}
	preservedEtcFiles   = []string{"kubelet.conf.d", "containerd"}
)

const (
	podLogDir = "/var/log/pods"
	// containerLogDir holds symlinks into podLogDir.
	containerLogDir = "/var/log/containers"
)

// preservedKubeletFiles are the user's files in the kubelet's directory: registry credentials and seccomp profiles.
var preservedKubeletFiles = []string{"config.json", "seccomp"}

// Archive directories for datastores. They are separate because a disk from another cluster may hold that cluster's
// only copy, which a corrupt datastore of this cluster must not overwrite.
const (
	replacedServerDir = upstream.DataDir + "/server-replaced"
	corruptServerDir  = upstream.DataDir + "/server-corrupt"
	// partialSuffix marks an incomplete file or directory.
	partialSuffix = ".partial"
)

// wipe removes everything that ties the node to its cluster. A node that is rejoining keeps its local volumes and K3s's
// snapshots in place. Any other moves its volumes to a backup directory. wipe is idempotent, and finishes an interrupted
// wipe.
func wipe(root string, rejoining bool, now time.Time) (kept string, err error) {
	if !rejoining { // first save what cannot be recreated
		kept, err = preserveVolumes(root, now)
	}
	if err != nil {
		return "", fmt.Errorf("wipe K3s: keep local volumes: %w", err)
	}
	errs := removeAllExcept(root+upstream.DatabaseDir, []string{filepath.Base(upstream.EtcdSnapshotsDir)})
	for _, path := range wipedPaths {
		errs = errors.Join(errs, remove(root+path))
	}
	errs = errors.Join(errs, removeMatching(root, upstream.TLSBackups), removeMatching(root, podLeasePaths...),
		removeAllExcept(root+upstream.AgentDir, preservedAgentFiles), removeAllExcept(root+upstream.AgentDir+"/etc", preservedEtcFiles))
	if !rejoining { // the cluster may still have pods for a rejoining node
		errs = errors.Join(errs, removeAllExcept(root+pods.KubeletDir, preservedKubeletFiles), remove(root+podLogDir),
			remove(root+containerLogDir), remove(root+upstream.DatabaseDir))
	}
	if errs != nil {
		return kept, fmt.Errorf("wipe K3s: %w", errs)
	}
	return kept, nil
}

// ArchiveDatastore moves a stopped server's datastore and keys to an archive directory next to K3s's server directory,
// replacing any earlier archive, and returns its path. It returns "" if there is no datastore.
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
			if errors.Is(err, unix.EBUSY) { // a mount point, which the wipe empties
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
		return "", fmt.Errorf("archive the datastore: %w", err)
	}
	return to, nil
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// removeMatching removes all paths that match the glob patterns.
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

// removeAllExcept removes all entries of dir except those in kept. A missing dir is not an error.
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

// remove is like os.RemoveAll, but only empties a mount point.
func remove(path string) error {
	err := os.RemoveAll(path)
	if errors.Is(err, unix.EBUSY) {
		if entries, readErr := os.ReadDir(path); readErr == nil && len(entries) == 0 {
			return nil
		}
	}
	return err
}

// HasEverRun reports whether K3s ever ran on this machine. If not, the kubelet's directory and pods belong to another
// Kubernetes. A node that was removed from its site has wiped its data; the sysctl backup in runDir then shows that
// K3s's sysctls still apply.
func HasEverRun(runDir string) bool {
	return exists(upstream.DataDir) || exists(filepath.Join(runDir, SysctlBackupFile))
}

// Volumes finds the local volumes on the machine at root without asking Kubernetes: those in the default directory, and
// any other that a pod has mounted. It maps each volume's name to the NAMESPACE/NAME of its claim, or else to itself.
func Volumes(root string) map[string]string {
	names := map[string]string{}
	mounts, _ := filepath.Glob(root + upstream.LocalVolumeMounts) // the pattern is valid
	for _, mount := range mounts {
		names[filepath.Base(mount)] = filepath.Base(mount)
	}
	entries, _ := os.ReadDir(root + upstream.StorageDir) // missing before the first volume
	for _, entry := range entries {
		name := entry.Name()
		switch parts := strings.Split(name, "_"); {
		case strings.HasPrefix(name, preservedStoragePrefix), name == "lost+found", name == DiskProbeFile:
		case len(parts) == 3: // local-path's VOLUME_NAMESPACE_CLAIM
			names[parts[0]] = parts[1] + "/" + parts[2]
		default:
			names[name] = name
		}
	}
	return names
}

// preserveVolumes moves the local volumes to a backup directory and returns its path, or "" if there are none.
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
		if !strings.HasPrefix(entry.Name(), preservedStoragePrefix) && entry.Name() != DiskProbeFile {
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
	// The storage directory is a mount point.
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
