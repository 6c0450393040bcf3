package ledger

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"github.com/gofrs/flock"
	"github.com/hashicorp/raft"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/repair"
	"github.com/muster-edge/muster/p2p/founding"
	"github.com/muster-edge/muster/p2p/ledger/voter"
)

const (
	metaFile    = "ledger.json"
	metaVersion = 1
)

// meta is the content of ledger.json. It describes the other files and is written before them. Nothing could rebuild
// it, so it has a spare.
type meta struct {
	Version        int               `json:"version"`
	Site           Site              `json:"site"`
	Self           string            `json:"self"` // peer ID of the directory's owner
	Voter          bool              `json:"voter"`
	Server         string            `json:"server,omitempty"` // Raft server ID
	InitialServers []raft.Server     `json:"initial_servers,omitempty"`
	Genesis        *founding.Genesis `json:"genesis,omitempty"`
	// InitialIndex and InitialTerm are set if the Raft log starts with the replica as its snapshot.
	InitialIndex uint64 `json:"initial_index,omitempty"`
	InitialTerm  uint64 `json:"initial_term,omitempty"`
	// Bootstrapped is set once the server's storage exists, and before the server first runs.
	Bootstrapped bool `json:"bootstrapped,omitempty"`
	// Superseded is a newer ledger generation, started by a recovery, that this node has accepted but not yet fetched.
	// While it is set, the node does not vote.
	Superseded uint64 `json:"superseded,omitempty"`
}

// asFollower returns m without a Raft server.
func (m meta) asFollower() meta {
	return meta{Version: m.Version, Site: m.Site, Self: m.Self, Genesis: m.Genesis, Superseded: m.Superseded}
}

// asNewServer returns m with a new Raft server, which has no vote until the coordinator adds it.
func (m meta) asNewServer(self peer.ID) meta {
	m = m.asFollower()
	m.Voter = true
	m.Server = string(voter.ServerID(self, founding.NewIncarnation()))
	return m
}

// asSoleServer returns m with a new Raft server that is the only voter, and continues from the replica.
func (m meta) asSoleServer(self peer.ID, index, term uint64) meta {
	m = m.asNewServer(self)
	m.InitialServers = []raft.Server{voter.NewServer(raft.ServerID(m.Server))}
	m.InitialIndex = index
	m.InitialTerm = term
	return m
}

func foundingMeta(cfg Config, cert founding.Certificate) (meta, error) {
	if err := cert.Verify(); err != nil {
		return meta{}, err
	}
	self := cfg.Identity.ID().String()
	if !cert.Genesis.IsFounder(self) {
		return meta{}, errors.New("this node is not one of the site's initial members")
	}
	m := meta{
		Version: metaVersion,
		Site:    Site{ID: cert.Genesis.Site},
		Self:    self,
		Genesis: &cert.Genesis,
	}
	for _, master := range cert.Genesis.Masters { // sorted, so identical everywhere
		id, err := peer.Decode(master)
		if err != nil {
			return meta{}, err
		}
		m.InitialServers = append(m.InitialServers, voter.NewServer(voter.ServerID(id, cert.Incarnation(master))))
	}
	if !cert.Genesis.IsMaster(self) {
		return m, nil
	}
	incarnation, err := founding.Incarnation(cfg.Dir)
	if err != nil {
		return meta{}, err
	}
	if promised := cert.Incarnation(self); incarnation != promised {
		return meta{}, fmt.Errorf("this node's ledger storage was replaced during the bootstrap (incarnation ID was "+
			"%s, is now %s)",
			promised, incarnation)
	}
	m.Voter = true
	m.Server = string(voter.ServerID(cfg.Identity.ID(), incarnation))
	return m, nil
}

func metaSpare(dir string) repair.Spare { return repair.SpareOf(filepath.Join(dir, metaFile)) }

func readMeta(dir string) (meta, error) {
	path := filepath.Join(dir, metaFile)
	var m meta
	err := metaSpare(dir).ReadJSON(&m)
	if errors.Is(err, fs.ErrNotExist) && !hasData(dir) {
		return meta{}, fmt.Errorf("open ledger in %s: %w", dir, ErrNoLedger)
	}
	if err != nil {
		return meta{}, durable.AsCorrupt(path, err)
	}
	if m.Version != metaVersion {
		return meta{}, &durable.CorruptError{File: path, Reason: fmt.Sprintf("unknown version %d", m.Version)}
	}
	if !m.Site.HasValidID() {
		return meta{}, &durable.CorruptError{File: path, Reason: "missing or invalid site ID"}
	}
	return m, nil
}

func writeMeta(dir string, m meta) error { return metaSpare(dir).WriteJSON(m) }

// lockDir locks the directory against other processes, which would share the Raft log or block forever on its lock. The
// lock is released when the process exits.
func lockDir(dir string) (*flock.Flock, error) {
	lock := flock.New(filepath.Join(dir, "lock"))
	locked, err := lock.TryLock()
	if err != nil {
		return nil, err
	}
	if !locked {
		return nil, fmt.Errorf("%s is in use by another process", dir)
	}
	return lock, nil
}
