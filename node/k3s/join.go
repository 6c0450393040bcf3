package k3s

import (
	"errors"
	"io/fs"
	"os"
	"slices"
	"time"

	"github.com/muster-edge/muster/node/k3s/upstream"
)

// joinTimeout is for how long K3s may try to join through one server while the
// site would have it join through another.
const joinTimeout = time.Minute

// joinResetInterval is from when on the site has had no server to name: it names one every ten
// seconds else. K3s, which finds by itself those that come back, has its patience anew.
const joinResetInterval = 30 * time.Second

// joinState is the server through which K3s is to join, since when K3s runs, and
// whether that was another server once since. K3s reads its configuration at some
// time after its start, and tries the server that it finds there for ever.
type joinState struct {
	server        string // Spec.joinTarget; empty when there is none to join, or K3s was not started yet
	since         time.Time
	serverChanged bool
	lastAssigned  time.Time
}

// joinTarget names the server and the token by which K3s joins. It reads both once, and tries for ever with what it has read.
func (s Spec) joinTarget() string {
	if s.ServerURL == "" {
		return ""
	}
	return s.ServerURL + " " + hashOf([]byte(s.ServerToken+" "+s.AgentToken))
}

// withTarget takes note of the server to join through.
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

// withResponse takes note that a server answers K3s: it learns of the others from it, and waits
// for none that is gone.
func (j joinState) withResponse(at time.Time) joinState {
	if j.server != "" {
		j.since = at
	}
	return j
}

// timedOut tells whether K3s may be trying a server that is gone.
func (j joinState) timedOut(now time.Time) bool {
	return j.serverChanged && now.Sub(j.since) >= joinTimeout
}

// nodeMissingTimeout is for how long the cluster may have no Node of a node that it had one of.
const nodeMissingTimeout = 2 * time.Minute

// registration is whether the cluster had a Node of this node since K3s started, and
// since when it has none any more.
type registration struct {
	registered   bool
	missingSince time.Time
}

func (r registration) observe(now State, at time.Time) registration {
	switch {
	case now.NodeReady:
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

// hasJoined tells whether a server has been let into etcd, which knows the others for good.
// An agent's K3s keeps what it learnt of them only for as long as it is told to join
// through the same one (pkg/agent/loadbalancer), so its disk says nothing.
func hasJoined(root string, role Role) bool { return role == Server && exists(root+upstream.EtcdWAL) }

// hasDatastore tells whether a server's datastore is on the disk.
func hasDatastore(root string) bool {
	return slices.ContainsFunc([]string{upstream.EtcdWAL, upstream.SQLite}, func(path string) bool {
		_, err := os.Stat(root + path)
		return !errors.Is(err, fs.ErrNotExist) // one that cannot be read is there
	})
}
