package upstream

// Configuration and data directories.
//
// Source: pkg/configfilearg/parser.go (readConfigFile) and cmd/k3s/main.go, read for about v1.34; pkg/datadir, read for
// 2024.
//
// Test: ServerFilesAreWhereMusterExpectsThem, DropInsAndFlagsAppendToAList, ProgramsAreUnpackedIntoTheDataDirectory,
// LocalPathCreatesAndDeletesADirectory.
const (
	// ConfigFile is the main configuration file.
	ConfigFile = "/etc/rancher/k3s/config.yaml"
	// ConfigDir holds drop-in files, which K3s reads after ConfigFile in alphabetical order. A key replaces the value of
	// earlier files, and "key+" appends to it. The command line overrides single values and appends to lists.
	// Environment variables are only the flags' defaults.
	ConfigDir = ConfigFile + ".d"
	// AdminKubeconfig is the cluster-admin kubeconfig that a server writes.
	AdminKubeconfig = "/etc/rancher/k3s/k3s.yaml"
	// DataDir is the default of --data-dir.
	DataDir = "/var/lib/rancher/k3s"
	// BinariesDir has one directory of unpacked programs per K3s binary, named by a SHA-256, and the symlinks "current"
	// and "previous". K3s unpacks a missing directory again (extract).
	BinariesDir = DataDir + "/data"
	// StorageDir holds the volumes of the local-path provisioner (docs.k3s.io/add-ons/storage).
	StorageDir = DataDir + "/storage"
	// LocalVolumeMounts matches the mounted volumes of type `local`, each named after its PersistentVolume (Kubernetes's
	// pkg/volume/local).
	LocalVolumeMounts = "/var/lib/kubelet/pods/*/volumes/kubernetes.io~local-volume/*"
	// RunDir holds containerd's runtime state.
	RunDir = "/run/k3s"
)

// A server's credentials. K3s keeps the CAs and the files in CredDir, except the kubeconfigs, in the datastore as
// "bootstrap data", encrypted with the server token. At each start it compares them with the disk. If one differs and
// is newer, it exits with "newer than datastore". If one is missing or older, it rewrites all of them, in place and
// without fsync.
//
// Source: pkg/cluster/bootstrap.go (ReconcileBootstrapData) and pkg/server/server.go, read for v1.36;
// pkg/daemons/control/deps/deps.go and pkg/cluster/storage.go (Save), read for about v1.34; pkg/bootstrap, undated.
//
// Test: ServerFilesAreWhereMusterExpectsThem, MissingCAIsRestoredFromTheDatastore, ChangedPasswdFileIsFatal,
// EncryptionKeyIsACredentialFile, TestLongRevoke_InvalidatesK3sAgentToken.
const (
	ServerDir = DataDir + "/server"
	// ServerToken is a copy of the server token, in the format of [SecureToken].
	ServerToken = ServerDir + "/token"
	// ServerTLS holds the server's certificates and the cluster's CAs.
	ServerTLS = ServerDir + "/tls/"
	// ServerCA is served at /cacerts. A secure token names it by its [CAHash].
	ServerCA = ServerTLS + "server-ca.crt"
	// AdminCertificate lasts one year and is renewed at a start when it is about to expire.
	AdminCertificate = ServerTLS + "client-admin.crt"
	// EtcdTLS holds etcd's CAs and the server's etcd client and peer certificates.
	EtcdTLS = ServerTLS + "etcd/"
	CredDir = ServerDir + "/cred"
	// Passwd holds the server and agent tokens. K3s updates it from its configuration after the comparison, and never
	// updates the datastore's copy. Once the agent token has changed, K3s therefore starts only if this file is missing.
	Passwd = CredDir + "/passwd"
	// EncryptionKeys matches the files of --secrets-encryption. If the flag was added to an existing cluster without
	// `k3s secrets-encrypt enable`, they exist only on disk: K3s does not add to stored bootstrap data by itself.
	EncryptionKeys = CredDir + "/encryption-*.json"
	// EncryptionConfig holds the key itself. K3s generates a new one if the file is missing and was not restored.
	EncryptionConfig = CredDir + "/encryption-config.json"
)

// KubeconfigCertificates maps each kubeconfig in CredDir to its client certificate in ServerTLS. K3s writes the
// kubeconfig only when it generates the certificate.
//
// Source: pkg/daemons/control/deps/deps.go (genClientCerts). Read for: about v1.34.
//
// Test: ServerFilesAreWhereMusterExpectsThem.
var KubeconfigCertificates = map[string]string{
	"admin.kubeconfig":            "client-admin.crt",
	"api-server.kubeconfig":       "client-kube-apiserver.crt",
	"cloud-controller.kubeconfig": "client-k3s-cloud-controller.crt",
	"controller.kubeconfig":       "client-controller.crt",
	"scheduler.kubeconfig":        "client-scheduler.crt",
	"supervisor.kubeconfig":       "client-supervisor.crt",
}

// BootstrapDirs must all be non-empty for a server with etcd to restore missing credentials from its own datastore.
// Otherwise it generates new CAs. v1.36 restores them in any case.
//
// Source: pkg/cluster/bootstrap.go (ReconcileBootstrapData). Read for: 2025, v1.36.
//
// Test: ServerFilesAreWhereMusterExpectsThem, DatastoreAndTokenRestoreAllCredentials.
var BootstrapDirs = []string{CredDir, ServerTLS, EtcdTLS}

// ClusterKeys are the bootstrap files that every cluster has. K3s does not restore them from SQLite in a start with
// --cluster-init: it generates those that are missing, and the new etcd keeps these permanently.
//
// Source: pkg/cluster/bootstrap.go (shouldBootstrapLoad) and pkg/etcd/etcd.go (migrateFromSQLite), read for v1.36;
// pkg/daemons/control/deps/deps.go, read for about v1.34.
//
// Test: ServerFilesAreWhereMusterExpectsThem, TestLongEtcdMigration_SurvivesPowerCuts.
var ClusterKeys = []string{
	ServerCA, ServerTLS + "server-ca.key", ServerTLS + "client-ca.crt", ServerTLS + "client-ca.key",
	ServerTLS + "request-header-ca.crt", ServerTLS + "request-header-ca.key", ServerTLS + "service.key",
	EtcdTLS + "server-ca.crt", EtcdTLS + "server-ca.key", EtcdTLS + "peer-ca.crt", EtcdTLS + "peer-ca.key",
}

// A server's datastore.
//
// Source: pkg/etcd/etcd.go, read for v1.36; pkg/executor/embed/etcd/etcd.go, read for 2026.
//
// Test: SingleServerUsesSQLiteWithWAL, ClusterInitMigratesSQLiteToEtcd, ClusterResetReportsSuccessAndExits,
// TestLongMasters_ScaleFromOneToThreeAndBack, TestLongRestore_RevertsClusterToSnapshot.
const (
	DatabaseDir = ServerDir + "/db"
	// SQLite is the datastore of a server without etcd. With --cluster-init K3s copies the Kubernetes objects into a new
	// etcd, and then renames the file to SQLiteMigrated (migrateFromSQLite). It never resumes an interrupted copy.
	SQLite         = DatabaseDir + "/state.db"
	SQLiteMigrated = SQLite + ".migrated"
	// SQLiteWAL receives every commit. Kine opens SQLite with synchronous=NORMAL, so this file is synced only at a
	// checkpoint (DefaultParams in kine v0.16.7 and v0.17.6).
	SQLiteWAL = SQLite + "-wal"
	EtcdDir   = DatabaseDir + "/etcd"
	// EtcdWAL exists once the server is an etcd member. K3s then ignores --cluster-init and does not need --server
	// (IsInitialized).
	EtcdWAL = EtcdDir + "/member/wal"
	// EtcdTombstone marks a member that was removed from etcd; it can appear while K3s runs. The next start moves the
	// data aside. Without a server to join, v1.36 exits instead, even in a restore (Register), and older versions
	// create an empty cluster with the same CA (k3s#13623).
	EtcdTombstone = EtcdDir + "/tombstone"
	// EtcdBackups matches the directories to which a restore moves the previous data (Restore).
	EtcdBackups = EtcdDir + "-old-[0-9]*"
	// TLSBackups matches the copies of ServerTLS that --cluster-reset makes (pkg/cluster/bootstrap.go).
	TLSBackups = ServerDir + "/tls-*"
	// EtcdSnapshotsDir is the default directory of K3s's scheduled and on-demand snapshots (snapshotDir in
	// pkg/etcd/snapshot.go).
	EtcdSnapshotsDir = DatabaseDir + "/snapshots"
	// ResetFlag is created before a --cluster-reset is complete, and blocks the next one unless that restores a snapshot.
	ResetFlag = DatabaseDir + "/reset-flag"
)

// BootstrapKeyPrefix starts the datastore's key of the bootstrap data. A migration from SQLite does not copy that key.
// K3s saves it some seconds later, before its API server answers. If K3s exits in between, every later start fails with
// "no bootstrap data found in datastore".
//
// Source: pkg/etcd/etcd.go (migrateFromSQLite) and pkg/cluster/bootstrap.go, read for v1.36; pkg/cluster/cluster.go
// (Start) and pkg/cluster/storage.go, read for about v1.34.
//
// Test: SingleServerUsesSQLiteWithWAL, TestLongEtcdMigration_SurvivesPowerCuts.
const BootstrapKeyPrefix = "/bootstrap/"

// StartupRewrites is how many times a start can write the whole datastore before K3s serves. With etcd, K3s may copy
// the data to read the bootstrap data, and then defragments it. With SQLite, kine runs VACUUM, which writes a temporary
// database, the WAL and the database itself.
//
// Source: pkg/cluster/bootstrap.go (ReconcileBootstrapData) and pkg/etcd/etcd.go (Test), read for v1.36;
// pkg/drivers/sqlite in kine v0.16.7.
//
// Test: StartDefragmentsEtcd.
const StartupRewrites = 3

// The files of the agent, which servers run too.
//
// Source: pkg/agent/config/config.go, pkg/agent/flannel/setup.go. Read for: about v1.34.
//
// Test: AgentFilesAreWhereMusterExpectsThem, LinkedImageArchiveIsImportedWhileRunning, NodePasswordIsHashedInASecret.
const (
	AgentDir            = DataDir + "/agent"
	KubeletKubeconfig   = AgentDir + "/kubelet.kubeconfig"
	KubeletCertificate  = AgentDir + "/client-kubelet.crt"
	KubeProxyKubeconfig = AgentDir + "/kubeproxy.kubeconfig"
	// ControllerKubeconfig is that of [ControllerUser].
	ControllerKubeconfig = AgentDir + "/k3scontroller.kubeconfig"
	// ImagesDir holds image archives that K3s imports at its start and, since v1.32, while it runs
	// (docs.k3s.io/add-ons/import-images).
	ImagesDir = AgentDir + "/images/"
	// FlannelConfig exists where flannel connects the pods.
	FlannelConfig = AgentDir + "/etc/cni/net.d/10-flannel.conflist"
	// FlannelNetConfig is written before the kubelet starts, unless flannel is disabled or the user supplies the file.
	FlannelNetConfig = AgentDir + "/etc/flannel/net-conf.json"
	// PodResolvConfs matches the resolv.conf of each pod, as containerd's CRI plugin stores it.
	PodResolvConfs = AgentDir + "/containerd/io.containerd.grpc.v1.cri/sandboxes/*/resolv.conf"
	// ContainerdStateDir is cleared by a reboot. ContainerdTaskDir has a directory for each running sandbox and
	// container, with the ID of its first process in init.pid.
	ContainerdStateDir = RunDir + "/containerd"
	ContainerdTaskDir  = ContainerdStateDir + "/io.containerd.runtime.v2.task/k8s.io"
	// ContainerOutputs matches the FIFOs from which containerd reads the containers' standard output and error.
	ContainerOutputs = ContainerdStateDir + "/io.containerd.grpc.v1.cri/containers/*/io/*/*-std[oe]*"
	// NodeDir holds NodePassword.
	NodeDir = "/etc/rancher/node"
	// NodePassword proves to the cluster that the node owns its name. The cluster keeps the first one that it sees
	// (docs.k3s.io/architecture#node-password-secrets).
	NodePassword = NodeDir + "/password"
)
