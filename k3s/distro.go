// Package k3s runs K3s in the role that the site assigned to this node.
//
// The agent uses it through [Distro], so that other distributions can be added. The driver writes K3s's configuration
// files, runs K3s under systemd, and polls K3s's endpoints for the node's health. It makes no decisions.
//
// # Configuration and restarts
//
// Apply writes the configuration and starts K3s. If K3s already runs in the requested role, Apply restarts it when an
// earlier agent started it with different user arguments, environment or settings, when the agent token or a
// certificate must change, and when its Node was deleted. A serving server restarts only if the spec allows it; until
// then, State reports the pending restart. Changes that the site makes, above all the server to join, are written to
// disk and take effect at the next start, whether systemd or the driver initiates it.
//
// # Interrupted cluster initialisation
//
// K3s may crash after it starts with cluster-init and before the site commits the CA hash. It then restarts with
// cluster-init still set, on whatever it left on disk. With a CA but no etcd data, it initialises a cluster with that
// CA. With neither, it starts from scratch. With an etcd directory, it resumes that cluster and ignores the flag.
//
// The last case can fail permanently: an etcd that was killed before it wrote its first entries never elects a leader
// (etcd#12578), and a K3s that was killed before it stored its keys in etcd rejects the data. The caller therefore sets
// DiscardEtcd. This is safe because no node joins before the CA hash is committed, and the driver reports a CA hash
// only from the file that the running server serves.
//
// After the commit, the next Apply has no ClusterInit and removes the flag from the file while K3s keeps running. If
// the site assigned the epoch to another node in the meantime, this node learns that before it starts K3s, and wipes
// its data.
//
// # Files
//
// /etc/rancher/k3s/config.yaml.d/50-muster.yaml (mode 0600) holds the site's settings, including tokens. config.yaml
// and the other drop-ins belong to the user, but may not set reserved flags. Units and their drop-ins are under /run,
// so that K3s does not start at boot before the agent has confirmed the node's role.
package k3s

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"net/url"
	"reflect"
	"regexp"
	"strings"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/flags"
	"github.com/muster-edge/muster/k3s/snapshot"
)

// Distro is the agent's interface to a Kubernetes distribution.
type Distro interface {
	// Apply makes the binary, the configuration and the process match spec. It is idempotent. A running K3s is
	// restarted for the reasons in the package comment; a serving server only with AllowRestart. ErrIncomplete is
	// returned only after everything else is done.
	Apply(ctx context.Context, spec Spec) error
	// State returns the last observed state without blocking.
	State() State
	// Changed returns a channel that is closed at the next change of State.
	Changed() <-chan struct{}
	// Stop stops Kubernetes on this node and keeps its data.
	Stop(ctx context.Context) error
	// Wipe stops Kubernetes, then the remaining pods gracefully, and removes everything that ties the node to a cluster:
	// datastore, server and agent certificates, and node password. If the node is rejoining the same cluster, local
	// volumes and K3s's own snapshots stay in place. Otherwise the volumes are moved to a backup directory. kept is that
	// directory, or the directory of a corrupt datastore that was saved for manual recovery, or "" if there is neither.
	Wipe(ctx context.Context, rejoining bool) (kept string, err error)
	// ResetCluster stops a server and makes it the only member of its embedded etcd. It is idempotent, and leaves the
	// server stopped.
	ResetCluster(ctx context.Context, spec Spec) error
	// TakeSnapshot stops a server and takes a snapshot of its datastore. The next Apply starts it.
	TakeSnapshot(ctx context.Context, snap snapshot.Snapshot) (snapshot.Snapshot, error)
	// Restore stops a server, takes a snapshot of its datastore, and replaces the datastore with the named snapshot.
	// The server is then the only member of its etcd, and stays stopped. Restore can be repeated after a power cut.
	// For a snapshot of another cluster, it also wipes the node like one that rejoins, and spec must have that
	// cluster's server token.
	Restore(ctx context.Context, spec Spec, name string) error
	// CommitUpgrade marks the running K3s version as permanent. Its datastore changes are no longer rolled back
	// automatically.
	CommitUpgrade() error
	// Sync flushes Kubernetes's files to disk. Call it once Kubernetes has started, and before other nodes depend on
	// those files.
	Sync() error
	// Close stops the driver and leaves Kubernetes running.
	Close() error
}

// Role is a node's role in K3s's terms.
type Role string

// The roles of K3s.
const (
	Server Role = "server"
	Agent  Role = "agent"
)

// Spec is the desired state of K3s on a node.
type Spec struct {
	Role Role
	// ClusterInit creates a new cluster with embedded etcd. It excludes ServerURL. It stays set until the site commits
	// the CA hash; see the package comment.
	ClusterInit bool
	// DiscardEtcd removes the etcd data of an earlier ClusterInit attempt; see the package comment.
	DiscardEtcd bool
	// HadDatastore reports that this server has held the cluster's data, and that the site has not wiped it since.
	HadDatastore bool
	// HasTiebreaker reports that etcd has a voter without a log, which would elect a member that has lost entries.
	HasTiebreaker bool
	// MigrateToEtcd makes a cluster's only server migrate from SQLite to etcd, so that others can join. That requires a
	// restart, and so AllowRestart if the server is serving.
	MigrateToEtcd bool
	// ServerURL is the URL of a live server, "https://10.1.0.1:6443".
	ServerURL string
	// ServerToken is set on servers, and AgentToken on servers and agents. They differ, so that an agent cannot join as
	// a server.
	ServerToken, AgentToken string
	// CAHash is the SHA-256 of the cluster CA in hex; with it a joining node
	// refuses any other cluster.
	CAHash   string
	NodeName string
	NodeIP   netip.Addr
	// FlannelInterface is the mesh's interface, or empty to let K3s choose.
	FlannelInterface string
	// LANInterface is used instead of FlannelInterface if Kubernetes does not use the mesh. It takes effect at the next
	// start.
	LANInterface      string
	DatastoreEndpoint string
	TLSSANs           []string
	// EmbeddedRegistry is ignored while there is a Mirror. K3s would ask its peers first, so any node could answer for
	// the mirror's tags.
	EmbeddedRegistry bool
	// PodSecurity enforces the baseline Pod Security Standard, refuses new externalIPs in Services, and makes
	// RuntimeDefault the default seccomp profile.
	PodSecurity bool
	// Mirror is the URL of a registry that containerd tries first for every image, or empty. Setting it requires a
	// restart; clearing it takes effect at the next start.
	Mirror string
	// Args and Env come from the user and are appended to Muster's.
	Args []string
	Env  map[string]string
	// NoProxy lists the networks and domains that bypass a proxy set in Env. It takes effect at the next start.
	NoProxy []string
	// CABundleHash identifies the additional CAs that the machine trusts. K3s reads them only at startup.
	CABundleHash string
	// FilesDigest identifies the files from the cloud-config that K3s reads only at startup, such as registries.yaml.
	FilesDigest string
	// TokenEpoch is the generation of the site's tokens, including the agent token.
	TokenEpoch uint64
	// AgentTokenReplaced reports that the cluster may have been created with a different agent token. K3s then starts
	// only if upstream.Passwd is removed first. That makes K3s rewrite its CAs, so the file is kept in all other cases.
	AgentTokenReplaced bool
	// RenewCerts requests a restart, at which K3s renews its certificates.
	RenewCerts bool
	// AllowRestart permits restarting a serving server.
	AllowRestart bool

	migrating bool         // this start migrates from SQLite to etcd
	fileFlags []flags.Flag // from the user's K3s configuration files
}

// State is the observed state of Kubernetes on this node.
type State struct {
	// Running is set while the K3s process exists.
	Running bool
	// CrashLooping is set while K3s exits repeatedly. Serving and NodeReady are then false, even if K3s briefly appears
	// healthy.
	CrashLooping bool
	// Version as K3s prints it, "v1.36.3+k3s1".
	Version string
	// Serving is set while the local API server passes /readyz.
	Serving bool
	// NodeReady is the Ready condition of this node's Node object. NodeMissing is set if the API server reports that
	// the object does not exist.
	NodeReady, NodeMissing bool
	// LeaseSeenAt is when the Node's Lease was last found current. Changed does not signal it.
	LeaseSeenAt time.Time
	// PodsReported is set once Kubernetes has no pod status from before the machine booted.
	PodsReported bool
	// CAHash is the SHA-256 of the cluster CA in hex, empty until there is one.
	CAHash string
	// Certificate is the validity of this node's client certificate.
	Certificate CertValidity
	// RestartReason is the change for which a serving server must restart. It waits for [Spec.AllowRestart].
	RestartReason condition.Condition
	// TokenEpoch is the latest Spec.TokenEpoch whose agent token the running server accepts.
	TokenEpoch uint64
	// UsesMirror is set if K3s was started with [Spec.Mirror].
	UsesMirror bool
	// Datastore is the status of a server's local datastore.
	Datastore DatastoreStatus
	// Unready is the reason why the node is not ready in its role.
	Unready condition.Condition
	// Degraded describes a problem that does not keep the node from being Ready.
	Degraded condition.Condition
	// HasDiskPressure is set while the kubelet evicts pods for lack of disk space.
	HasDiskPressure bool
}

// LacksOnlyCNI reports whether K3s works, but the Node is not Ready because nothing has replaced flannel.
func (s State) LacksOnlyCNI() bool { return s.Unready.Code == condition.CNIMissing }

// KubeletWorks reports whether the Node is Ready, or would be with a CNI.
func (s State) KubeletWorks() bool { return s.NodeReady || s.LacksOnlyCNI() }

// Conditions returns Unready and Degraded, if they are set.
func (s State) Conditions() condition.List { return append(s.Unready.List(), s.Degraded.List()...) }

func (s State) equal(other State) bool {
	s.LeaseSeenAt = other.LeaseSeenAt
	return reflect.DeepEqual(s, other)
}

var (
	// ErrReserved is wrapped when the user's arguments or environment set a reserved option.
	ErrReserved = errors.New("is managed by Muster and cannot be set")
	// ErrNoClusterData is wrapped when a server must resume a cluster whose data is not on its disk.
	ErrNoClusterData = errors.New("this node's disk has no cluster data")
	// ErrCorrupt is wrapped when K3s keeps exiting and its datastore is damaged. Apply still starts K3s, and the error
	// clears if K3s serves. ResetCluster refuses, because etcd would drop acknowledged writes.
	// It is also wrapped if the datastore is lost, and K3s then stays stopped.
	ErrCorrupt = errors.New("K3s cannot start")
	// ErrIncomplete is wrapped when K3s runs as specified but an optional step failed, such as linking the OS image's
	// container images.
	ErrIncomplete = errors.New("K3s is running, but an optional setup step failed")
)

// Validate rejects a spec that K3s would misinterpret.
func (s Spec) Validate() error {
	switch {
	case s.Role != Server && s.Role != Agent:
		return fmt.Errorf("K3s role %q is neither server nor agent", s.Role)
	case s.ClusterInit && s.ServerURL != "":
		return errors.New("K3s cannot both initialise and join a cluster")
	case s.ClusterInit && s.DatastoreEndpoint != "":
		return errors.New("K3s cannot initialise embedded etcd with an external datastore")
	case s.MigrateToEtcd && (!s.resumesAlone() || s.ClusterInit):
		return errors.New("only a server with an existing local datastore can migrate from SQLite to etcd")
	case s.Role == Agent && (s.ClusterInit || s.DatastoreEndpoint != ""):
		return errors.New("a K3s agent has no datastore")
	case s.Role == Agent && s.ServerURL == "":
		return errors.New("a K3s agent needs a server to join")
	case s.Role == Agent && s.ServerToken != "":
		return errors.New("a K3s agent must not hold the server token")
	case s.Role == Server && s.ServerToken == "":
		return errors.New("a K3s server needs the server token, or it would generate its own")
	case s.AgentToken == "":
		return errors.New("a K3s node needs the agent token")
	case !tokenPattern.MatchString(s.ServerToken + s.AgentToken):
		return errors.New("a K3s token must be printable ASCII without spaces")
	case s.ServerToken == s.AgentToken:
		return errors.New("the server and agent tokens must differ, or an agent could join as a server")
	case s.ClusterInit && s.CAHash != "":
		return errors.New("cannot initialise a cluster whose CA already exists")
	case s.ServerURL != "" && s.CAHash == "":
		return errors.New("a K3s node needs the cluster's CA hash to join")
	case s.NodeName == "":
		return errors.New("a K3s node needs a name")
	}
	if s.CAHash != "" {
		if hash, err := hex.DecodeString(s.CAHash); err != nil || len(hash) != sha256.Size {
			return errors.New("the cluster CA's hash is not 64 hexadecimal digits")
		}
	}
	if s.ServerURL != "" {
		u, err := url.Parse(s.ServerURL)
		if isHTTPS := err == nil && u.Scheme == "https"; !isHTTPS || u.Host == "" || u.User != nil {
			return fmt.Errorf("%q is not a valid HTTPS server URL", s.ServerURL)
		}
	}
	if _, err := s.argv(); err != nil {
		return err
	}
	for _, name := range sortedKeys(s.Env) {
		if !envName.MatchString(name) {
			return fmt.Errorf("k3s environment: invalid variable name %q", name)
		}
		if flags.ReservedEnv[name] != "" {
			return fmt.Errorf("k3s environment variable %s %w", name, ErrReserved)
		}
		if strings.ContainsRune(s.Env[name], 0) {
			return fmt.Errorf("k3s environment variable %s contains a NUL byte", name)
		}
	}
	return nil
}

// tokenPattern matches tokens that are safe in K3s's token format, in YAML and in a terminal.
var tokenPattern = regexp.MustCompile(`^[!-~]+$`)

var envName = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_]*$`)

// String summarises the spec without tokens, datastore endpoint, arguments or environment.
func (s Spec) String() string {
	return fmt.Sprintf("K3s %s %q (cluster-init %t, join %q)", s.Role, s.NodeName, s.ClusterInit, s.ServerURL)
}

// GoString calls String, so that %#v does not print secrets either.
func (s Spec) GoString() string { return s.String() }

// LogValue calls String, so that slog does not log secrets.
func (s Spec) LogValue() slog.Value { return slog.StringValue(s.String()) }
