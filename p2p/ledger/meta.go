package ledger

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"github.com/gofrs/flock"
	"github.com/hashicorp/raft"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/p2p/founding"
	"github.com/muster-edge/muster/p2p/ledger/voter"
)

const (
	metaFile    = "ledger.json"
	metaVersion = 1
)

// meta says what the other files are. It is written before any of them.
type meta struct {
	Version        int               `json:"version"`
	Site           Site              `json:"site"`
	Self           string            `json:"self"` // peer ID: the folder is of no use to another node
	Voter          bool              `json:"voter"`
	Server         string            `json:"server,omitempty"` // Raft server ID
	InitialServers []raft.Server     `json:"initial_servers,omitempty"`
	Genesis        *founding.Genesis `json:"genesis,omitempty"`
	Bootstrapped   bool              `json:"bootstrapped,omitempty"`
	// Superseded is a generation to which this node has given way and whose copy it does not have yet: it votes no more.
	Superseded uint64 `json:"superseded,omitempty"`
}

func foundingMeta(cfg Config, cert founding.Certificate) (meta, error) {
	if err := cert.Verify(); err != nil {
		return meta{}, err
	}
	self := cfg.Identity.ID().String()
	if !cert.Genesis.IsFounder(self) {
		return meta{}, errors.New("this node is not one of the founders")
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
		m.InitialServers = append(m.InitialServers, raft.Server{
			Suffrage: raft.Voter,
			ID:       voter.ServerID(id, cert.Incarnation(master)),
			Address:  raft.ServerAddress(master),
		})
	}
	if !cert.Genesis.IsMaster(self) {
		return m, nil
	}
	incarnation, err := founding.Incarnation(cfg.Dir)
	if err != nil {
		return meta{}, err
	}
	if promised := cert.Incarnation(self); incarnation != promised {
		return meta{}, fmt.Errorf("the founding promise was made with storage %s, this is storage %s",
			promised, incarnation)
	}
	m.Voter = true
	m.Server = string(voter.ServerID(cfg.Identity.ID(), incarnation))
	return m, nil
}

func readMeta(dir string) (meta, error) {
	path := filepath.Join(dir, metaFile)
	b, err := durable.ReadFileLimit(path, 1<<20)
	if errors.Is(err, fs.ErrNotExist) {
		return meta{}, fmt.Errorf("open ledger in %s: %w", dir, ErrNoLedger)
	}
	if err != nil {
		return meta{}, &durable.CorruptError{File: path, Reason: err.Error()}
	}
	var m meta
	if err := json.Unmarshal(b, &m); err != nil {
		return meta{}, &durable.CorruptError{File: path, Reason: err.Error()}
	}
	if m.Version != metaVersion {
		return meta{}, &durable.CorruptError{File: path, Reason: fmt.Sprintf("unknown version %d", m.Version)}
	}
	if !m.Site.HasValidID() {
		return meta{}, &durable.CorruptError{File: path, Reason: "it names no site"}
	}
	return m, nil
}

func writeMeta(dir string, m meta) error {
	b, err := json.MarshalIndent(m, "", "  ")
	if err != nil {
		return fmt.Errorf("write ledger description: %w", err)
	}
	return durable.WriteFile(filepath.Join(dir, metaFile), append(b, '\n'), 0o600)
}

// lockDir keeps a second process out of the folder: two voters with one log, or
// a wait without end for the log's own lock. The lock ends with the process.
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
