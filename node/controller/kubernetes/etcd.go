package kubernetes

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/node/k3s/admin"
	"github.com/muster-edge/muster/node/site"
)

// etcdPause is the least time between two looks at etcd, however much changes.
const etcdPause = 4 * time.Second

const (
	// roomPause is between two tries to make room in a full etcd. One takes seconds, in which it answers nothing.
	roomPause = 2 * time.Minute
	// roomTold is how often people are told at most, for etcd may fill up again and again.
	roomTold = 6 * time.Hour
)

// Etcd keeps what this master's etcd says of its members, for its facts, and makes room in it when it is full.
type Etcd struct {
	Dir     string // the state directory
	Cluster interface {
		Members(ctx context.Context) ([]admin.EtcdMember, error)
		MakeRoom(ctx context.Context, again bool) error
	}
	Running func() bool // K3s, on this node
	Changed func()
	Event   func(kind, what, reason string)
	Log     *slog.Logger

	looked, cleared, told time.Time
	seen                  atomic.Value // []site.EtcdFacts
}

// Seen is what this master's etcd last said of its members.
func (e *Etcd) Seen() []site.EtcdFacts {
	seen, _ := e.seen.Load().([]site.EtcdFacts)
	return seen
}

// Run asks etcd, which takes a moment, and not at each change.
func (e *Etcd) Run(ctx context.Context, s *site.Snapshot) (_ []string, err error) {
	var seen []site.EtcdFacts
	if s.State.Roles[s.Self].IsMaster() && s.State.Policy.UsesEtcd() {
		if time.Since(e.looked) < etcdPause {
			return nil, nil
		}
		e.looked = time.Now()
		// An etcd that K3s fills from SQLite answers, too. Nobody may join it yet.
		fills := false
		if s.State.IsMigratingToEtcd() {
			fills, err = k3s.KeepsSQLite()
		}
		if !fills && err == nil {
			seen, err = e.look(ctx, s)
		}
		if err != nil {
			return nil, err
		}
	}
	changed := !slices.Equal(e.Seen(), seen)
	if e.seen.Store(seen); changed {
		e.Changed()
	}
	full := slices.ContainsFunc(seen, func(m site.EtcdFacts) bool { return m.Full && m.Reachable })
	if !full || !e.cleared.IsZero() && time.Since(e.cleared) < roomPause {
		return nil, nil
	}
	again := !e.cleared.IsZero() && time.Since(e.cleared) < 2*roomPause
	if e.told.IsZero() || time.Since(e.told) >= roomTold {
		e.told = time.Now()
		e.Event("etcd", "etcd is full, and gives back what old revisions take", "")
	}
	err = e.Cluster.MakeRoom(ctx, again)
	e.cleared = time.Now() // a slow disk needs minutes
	return nil, err
}

// look returns what this master's etcd says, or else what it said last, from
// disk: without a majority etcd does not even list its members once it was started
// again, and who they were is what the site has to know then (history S16).
func (e *Etcd) look(ctx context.Context, s *site.Snapshot) ([]site.EtcdFacts, error) {
	of, err := ReadNote(filepath.Join(e.Dir, NoteFile))
	if err != nil || of.Epoch == 0 {
		return nil, err
	}
	if e.Running() {
		members, err := e.Cluster.Members(ctx)
		switch {
		case err == nil && len(members) > 0:
			seen := etcdFacts(members)
			note := etcdNote{Of: of, Members: silent(seen)}
			if hasAll(s, seen) {
				note.HadAll = time.Now()
			}
			return seen, keepEtcd(filepath.Join(e.Dir, EtcdFile), note)
		case errors.Is(err, admin.ErrNoEtcd):
			return nil, nil
		default:
			// K3s may just be starting: others see that this master says nothing.
			e.Log.Debug("look at etcd", "error", err)
		}
	}
	return readEtcd(filepath.Join(e.Dir, EtcdFile), of).Members, nil
}

// hasAll tells whether this master's etcd has what the others have: it votes, it knows a leader, and no other one goes on
// without it.
func hasAll(s *site.Snapshot, seen []site.EtcdFacts) bool {
	own := s.EtcdHost(s.Self).String()
	return !s.IsLagging(s.Self) &&
		slices.ContainsFunc(seen, func(e site.EtcdFacts) bool { return e.Host == own && e.Reachable && !e.Learner })
}

// EtcdFile, in the state directory, says who was in this node's etcd when it last
// answered.
const EtcdFile = "etcd.json"

type etcdNote struct {
	Of      Note             `json:"of"` // the data that the etcd had
	Members []site.EtcdFacts `json:"members"`
	// HadAll is when this master's etcd last had what the others had, to hadAllEvery.
	HadAll time.Time `json:"had_all,omitzero"`
}

const hadAllEvery = time.Minute

// EtcdHadAll returns when the etcd whose data is on this master's disk last had what the others had, the zero time if that
// is not known. Whoever goes on with that data goes back to then.
func EtcdHadAll(stateDir string) time.Time {
	of, err := ReadNote(filepath.Join(stateDir, NoteFile))
	if err != nil {
		return time.Time{}
	}
	return readEtcd(filepath.Join(stateDir, EtcdFile), of).HadAll
}

func keepEtcd(path string, note etcdNote) error {
	last := readEtcd(path, note.Of)
	if note.HadAll.IsZero() || note.HadAll.Sub(last.HadAll).Abs() < hadAllEvery {
		note.HadAll = last.HadAll
	}
	if slices.Equal(last.Members, note.Members) && note.HadAll.Equal(last.HadAll) {
		return nil
	}
	if err := durable.WriteJSON(path, note); err != nil {
		return fmt.Errorf("note the members of etcd: %w", err)
	}
	return nil
}

// readEtcd returns what was noted for that data. What cannot be read says nothing.
func readEtcd(path string, of Note) (note etcdNote) {
	text, err := os.ReadFile(path)
	if err != nil || json.Unmarshal(text, &note) != nil || !note.Of.Same(of) {
		return etcdNote{}
	}
	note.Members = note.Members[:min(len(note.Members), site.MaxEtcdFacts)]
	return note
}

// silent is a list of members of which none answers.
func silent(seen []site.EtcdFacts) []site.EtcdFacts {
	all := slices.Clone(seen)
	for i := range all {
		all[i].Reachable = false
	}
	return all
}

func etcdFacts(members []admin.EtcdMember) []site.EtcdFacts {
	var all []site.EtcdFacts
	for _, member := range members {
		all = append(all, site.EtcdFacts{
			ID: member.Hex(), Host: member.Host, Name: member.Name, Learner: member.Learner,
			Reachable: member.Reachable, Full: member.Full,
		})
	}
	slices.SortFunc(all, func(a, b site.EtcdFacts) int { return cmp.Compare(a.ID, b.ID) })
	return all[:min(len(all), site.MaxEtcdFacts)]
}

// AllOfEtcd tells whether a lost member and one other were all that voted in an etcd
// that has no leader.
func AllOfEtcd(seen []site.EtcdFacts, lost string) bool {
	there := func(e site.EtcdFacts) bool { return e.Reachable }
	return site.CountEtcdVoters(seen) == 2 && !slices.ContainsFunc(seen, there) &&
		slices.ContainsFunc(seen, func(e site.EtcdFacts) bool { return e.ID == lost && !e.Learner })
}
