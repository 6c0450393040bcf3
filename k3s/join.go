package k3s

import (
	"errors"
	"io/fs"
	"os"
	"slices"
	"time"

	"github.com/muster-edge/muster/k3s/upstream"
)

// joinTimeout is how long K3s may keep trying one server after the site has assigned another.
const joinTimeout = time.Minute

// joinResetInterval detects a period in which no server was available. A server is normally assigned every ten seconds.
// After a gap of this length the join timeout restarts, because K3s reconnects to a returning server by itself.
const joinResetInterval = 30 * time.Second

// joinState tracks the server to join through, when K3s started, and whether the server has changed since. K3s reads
// its configuration at some point after it starts, and then retries that server forever.
type joinState struct {
	server        string // Spec.joinTarget; empty if there is none, or K3s has not started
	since         time.Time
	serverChanged bool
	lastAssigned  time.Time
}

// joinTarget identifies the server and the tokens that K3s joins with. K3s reads them once and retries with them
// forever.
func (s Spec) joinTarget() string {
	if s.ServerURL == "" {
		return ""
	}
	return s.ServerURL + " " + hashOf([]byte(s.ServerToken+" "+s.AgentToken))
}

// withTarget records the server to join through.
func (j joinState) withTarget(server string, at time.Time) joinState {
	if server != "" {
		if at.Sub(j.lastAssigned) >= joinResetInterval {
			j.since = at
		}
		j.lastAssigned = at
		j.serverChanged = j.serverChanged || (j.server != "" && j.server != server)
		j.server = server
	}
	return j
}

// withResponse records that a server responded to K3s. K3s then learns the addresses of the other servers, so it can no
// longer get stuck on a server that is gone.
func (j joinState) withResponse(at time.Time) joinState {
	if j.server != "" {
		j.since = at
	}
	return j
}

// timedOut reports whether K3s may be retrying a server that is gone.
func (j joinState) timedOut(now time.Time) bool {
	return j.serverChanged && now.Sub(j.since) >= joinTimeout
}

// nodeMissingTimeout is how long a registered node's Node object may be missing before K3s is restarted.
const nodeMissingTimeout = 2 * time.Minute

// registration tracks whether the Node object has existed since K3s started, and since when it has been missing.
type registration struct {
	registered   bool
	missingSince time.Time
}

func (r registration) observe(now State, at time.Time) registration {
	switch {
	case now.KubeletWorks():
		return registration{registered: true}
	case r.registered && now.NodeMissing && r.missingSince.IsZero():
		r.missingSince = at
	case !now.NodeMissing:
		r.missingSince = time.Time{}
	}
	return r
}

func (r registration) isLost(now time.Time) bool {
	return !r.missingSince.IsZero() && now.Sub(r.missingSince) >= nodeMissingTimeout
}

// etcdBackupDir is where removeEtcdData keeps the first etcd data that it removes.
const etcdBackupDir = upstream.EtcdDir + "-old-muster"

// hasJoined reports whether a server is an etcd member, which permanently stores its peers. It is always false for an
// agent, which keeps its server list only while its configured server is unchanged (pkg/agent/loadbalancer).
func hasJoined(root string, role Role) bool { return role == Server && exists(root+upstream.EtcdWAL) }

// hasDatastore reports whether a server's datastore is on disk.
func hasDatastore(root string) bool {
	return slices.ContainsFunc([]string{upstream.EtcdWAL, upstream.SQLite}, func(path string) bool {
		info, err := os.Stat(root + path)
		if err != nil {
			return !errors.Is(err, fs.ErrNotExist) // an unreadable datastore still exists
		}
		return info.IsDir() || info.Size() > 0
	})
}
