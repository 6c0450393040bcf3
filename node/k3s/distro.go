// Package k3s runs K3s in the role that the site gave this node.
//
// The agent speaks to it through Distro, so that another distribution can sit
// beside it. The driver writes K3s's own configuration files, keeps the process
// running under systemd or by itself, and reads K3s's own endpoints to tell whether
// the node is healthy; it decides nothing.
//
// # Configuration and restarts
//
// Apply writes configuration and starts K3s. It restarts a K3s that runs in the
// asked role when an earlier agent started it with other arguments, environment or
// settings of a person's, for another agent token or certificate, and when its Node
// was deleted. A server that serves is only restarted when the spec allows that: its
// State says for what it waits. What the site decides anew (whom to join, above all)
// is on disk for the next start, whoever makes it: systemd or the driver itself.
//
// # A founding start that dies
//
// K3s may die between its start with cluster-init and the moment when the site
// commits the CA hash. It is then started again with cluster-init still in its
// configuration, on what it left on disk: with a CA but no etcd it founds with that
// CA, with neither it founds afresh, and with an etcd directory it goes on with that
// cluster and ignores the flag. The last may fail for ever: etcd that was killed
// before its first entries were written never elects a leader (etcd#12578), and K3s
// that was killed before it kept its keys there refuses them. So the caller asks for
// DiscardEtcd. All of that is safe, because nobody joins before the CA hash is committed and
// the driver reports a CA hash only from the file that the running server serves. After the commit the next Apply comes
// without ClusterInit and takes the flag out of the file, while K3s runs on. If
// the site gave the epoch to another node in between, this node is told so
// before it starts K3s, and wipes.
//
// # What is on the machine
//
// /etc/rancher/k3s/config.yaml.d/50-muster.yaml holds what the site decided,
// tokens included, mode 0600. config.yaml and other files beside it stay the
// user's, as long as they do not decide in the site's place. Units and drop-ins
// lie under /run: nothing of the driver's starts K3s at boot before the agent has
// asked what it is.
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

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/k3s/flags"
	"github.com/muster-edge/muster/node/k3s/snapshot"
)

// Distro is what the agent needs of a Kubernetes distribution.
type Distro interface {
	// Apply makes the node run as spec says: binary, configuration, process. It
	// is idempotent. What runs already in the same role is restarted for what the package
	// comment names, a server that serves only with AllowRestart. ErrIncomplete comes once all that is done.
	Apply(ctx context.Context, spec Spec) error
	// State reports what was last observed, without waiting.
	State() State
	// Changed is closed at the next change of State.
	Changed() <-chan struct{}
	// Stop ends Kubernetes on this node and keeps its data.
	Stop(ctx context.Context) error
	// Wipe stops and then removes what ties this node to a cluster: datastore,
	// server and agent certificates, node password. Local volumes stay where they are
	// for a node that returns to the same cluster, whose pods look for them there. Else
	// they are moved aside, and the path where they are now is returned ("" when there
	// were none). So is that of a datastore that could not be read, which somebody may yet want to save something of.
	Wipe(ctx context.Context, rejoining bool) (kept string, err error)
	// ResetCluster stops a server and makes it the only member of its embedded
	// etcd, whoever the others were. It is idempotent, and starts nothing.
	ResetCluster(ctx context.Context, spec Spec) error
	// TakeSnapshot stops a server and takes a snapshot of its datastore. The next Apply starts it.
	TakeSnapshot(ctx context.Context, snap snapshot.Snapshot) (snapshot.Snapshot, error)
	// Restore stops a server and gives it the datastore of a snapshot; it is the only
	// member of its etcd then. What it had before is a snapshot, too. It starts nothing, and
	// may be called again after a power cut.
	Restore(ctx context.Context, spec Spec, name string) error
	// CommitUpgrade says that the K3s that runs stays: what it made of its datastore is not taken back
	// by itself from now on.
	CommitUpgrade() error
	// Sync has the disk hold what Kubernetes has written so far: before anybody
	// counts on it, and once it has come up.
	Sync() error
	// Close ends the driver and leaves Kubernetes running.
	Close() error
}

// Role is K3s's own word for what a node runs.
type Role string

// The roles of K3s.
const (
	Server Role = "server"
	Agent  Role = "agent"
)

// Spec is what a node is to run.
type Spec struct {
	Role Role
	// ClusterInit founds a new cluster with embedded etcd, and never together with
	// Join. It stays in the configuration until the founding start has come to its
	// end, which is the CA hash that the site commits; see the package comment.
	ClusterInit bool
	// DiscardEtcd has ClusterInit begin without what an earlier start left of etcd; see the
	// package comment.
	DiscardEtcd bool
	// MigrateToEtcd has the only server of a cluster turn its SQLite into an etcd that others can join. That takes a start of
	// its own, with AllowRestart where it serves.
	MigrateToEtcd bool
	// ServerURL is the URL of a live server, "https://10.1.0.1:6443".
	ServerURL string
	// ServerToken is set on servers; AgentToken on servers and agents. They are
	// different, so that an agent cannot make itself a server.
	ServerToken, AgentToken string
	// CAHash is the SHA-256 of the cluster CA in hex; with it a joining node
	// refuses any other cluster.
	CAHash   string
	NodeName string
	NodeIP   netip.Addr
	// FlannelInterface is the mesh's interface, or empty to let K3s choose.
	FlannelInterface string
	// LANInterface stands in for it off the mesh, from the next start on.
	LANInterface      string
	DatastoreEndpoint string
	TLSSANs           []string
	EmbeddedRegistry  bool
	// Args and Env are the user's, appended to ours; with ReplaceArgs they stand
	// in place of those of ours that are not reserved, which are the TLSSANs.
	Args        []string
	Env         map[string]string
	ReplaceArgs bool
	// NoProxy are the networks and domains that are reached without the proxy that Env names, if any.
	NoProxy []string
	// CABundleHash tells apart which authorities this machine trusts beside the system's; K3s reads them when it starts.
	CABundleHash string
	// TokenEpoch counts the site's tokens, the agent token among them.
	TokenEpoch uint64
	// AgentTokenReplaced reports that the cluster may have been created with another agent token. K3s then starts only
	// without upstream.Passwd. Removing that file makes K3s rewrite its CAs, so it is kept otherwise.
	AgentTokenReplaced bool
	// RenewCerts asks for other certificates, which K3s makes itself when it starts.
	RenewCerts bool
	// AllowRestart allows to restart a server that serves.
	AllowRestart bool

	migrating bool         // this start of K3s turns SQLite into etcd
	fileFlags []flags.Flag // from the user's K3s configuration files
}

// State is what the driver sees of Kubernetes on this node.
type State struct {
	// Running is set while the K3s process lives.
	Running bool
	// CrashLooping is set while K3s exits repeatedly. Serving and NodeReady are then false, even if K3s briefly
	// looks healthy.
	CrashLooping bool
	// Version as K3s prints it, "v1.36.3+k3s1".
	Version string
	// Serving is set while this server's own API answers /readyz.
	Serving bool
	// NodeReady is the Ready condition of this node's Node object, and NodeMissing is
	// set when the cluster answers and has none.
	NodeReady, NodeMissing bool
	// CAHash is the SHA-256 of the cluster CA in hex, empty until there is one.
	CAHash string
	// Certificate is this node's own.
	Certificate CertValidity
	// RestartReason is the change for which a serving server must restart. It waits for [Spec.AllowRestart].
	RestartReason condition.Condition
	// TokenEpoch is the last Spec.TokenEpoch of the agent token that a server was
	// started with, and lets agents in by.
	TokenEpoch uint64
	// Datastore is what is known of a server's own.
	Datastore DatastoreStatus
	// Unready is the reason why the node is not ready in its role.
	Unready condition.Condition
	// Degraded is a problem of a node that is Ready nevertheless.
	Degraded condition.Condition
}

// Conditions returns Unready and Degraded, if they are set.
func (s State) Conditions() condition.List { return append(s.Unready.List(), s.Degraded.List()...) }

func (s State) equal(other State) bool { return reflect.DeepEqual(s, other) }

var (
	// ErrReserved is wrapped when the user's arguments or environment set what
	// the site decides.
	ErrReserved = errors.New("is decided by the site and may not be set")
	// ErrNoClusterData is wrapped when a server is to go on with a cluster that is
	// not the one on its disk.
	ErrNoClusterData = errors.New("this node's disk does not hold the cluster")
	// ErrCorrupt is wrapped when K3s keeps exiting and its datastore is damaged. Apply still starts K3s, and the error
	// ends if it serves. ResetCluster refuses, because etcd would drop acknowledged writes.
	ErrCorrupt = errors.New("K3s cannot start")
	// ErrIncomplete is wrapped when K3s runs as it is to, and something is missing that it
	// can do without: images of the system.
	ErrIncomplete = errors.New("K3s runs, and something beside it is missing")
)

// Validate refuses a spec that K3s would misunderstand.
func (s Spec) Validate() error {
	switch {
	case s.Role != Server && s.Role != Agent:
		return fmt.Errorf("K3s role %q is neither server nor agent", s.Role)
	case s.ClusterInit && s.ServerURL != "":
		return errors.New("K3s cannot found a cluster and join one at once")
	case s.ClusterInit && s.DatastoreEndpoint != "":
		return errors.New("K3s cannot found a cluster with etcd beside an external datastore")
	case s.MigrateToEtcd && (!s.resumesAlone() || s.ClusterInit):
		return errors.New("only a server that goes on alone can turn SQLite into etcd")
	case s.Role == Agent && (s.ClusterInit || s.DatastoreEndpoint != ""):
		return errors.New("a K3s agent has no datastore")
	case s.Role == Agent && s.ServerURL == "":
		return errors.New("a K3s agent needs a server to join")
	case s.Role == Agent && s.ServerToken != "":
		return errors.New("a K3s agent must not hold the server token")
	case s.Role == Server && s.ServerToken == "":
		return errors.New("a K3s server needs the server token, or it makes up its own")
	case s.AgentToken == "":
		return errors.New("a K3s node needs the agent token")
	case !tokenPattern.MatchString(s.ServerToken + s.AgentToken):
		return errors.New("a K3s token is one word of printable ASCII")
	case s.ServerToken == s.AgentToken:
		return errors.New("server token and agent token are the same: an agent could make itself a server")
	case s.ClusterInit && s.CAHash != "":
		return errors.New("a cluster whose CA is known is not founded again")
	case s.ServerURL != "" && s.CAHash == "":
		return errors.New("a K3s node joins only a cluster whose CA is known")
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
			return fmt.Errorf("%q is not the https URL of a server", s.ServerURL)
		}
	}
	if _, err := s.argv(); err != nil {
		return err
	}
	for _, name := range sortedKeys(s.Env) {
		if !envName.MatchString(name) {
			return fmt.Errorf("k3s environment: %q is not the name of a variable", name)
		}
		if flags.ReservedEnv[name] != "" {
			return fmt.Errorf("k3s environment %s %w", name, ErrReserved)
		}
		if strings.ContainsRune(s.Env[name], 0) {
			return fmt.Errorf("k3s environment %s holds a NUL", name)
		}
	}
	return nil
}

// tokenPattern is what survives K3s's token format, YAML and a user's terminal.
var tokenPattern = regexp.MustCompile(`^[!-~]+$`)

var envName = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_]*$`)

// String says what the spec is about and keeps tokens, datastore, arguments and
// environment to itself.
func (s Spec) String() string {
	return fmt.Sprintf("K3s %s %q (cluster-init %t, join %q)", s.Role, s.NodeName, s.ClusterInit, s.ServerURL)
}

// GoString is String, so that %#v keeps secrets too.
func (s Spec) GoString() string { return s.String() }

// LogValue is String for slog.
func (s Spec) LogValue() slog.Value { return slog.StringValue(s.String()) }
