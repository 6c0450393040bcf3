package disk

import (
	"context"
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/witness"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/upgrade/unlock"
)

// Witness has the site's witness help this master to open its disk, as a neighbour does: two masters have one neighbour
// each, and need another one. Whether the witness is on the same link is for [Peers] to find out.
//
// The witness has a key for each master. A master asks for its own, and any of them has the witness destroy the keys of
// those that left the site. So no order of messages counts, and a revoked machine never gets its key back.
type Witness struct {
	// Path keeps what the witness heard last, and who it is to this machine. While the witness is away, the disk goes on to
	// need it.
	Path string
	// Secret returns the one that the masters share for their witness, "" before there is one.
	Secret func(*site.Snapshot) (string, error)
	// Line returns the line of the site's witness including its pass, or "" while this node does not have the pass.
	Line func(*site.Snapshot) (string, error)
	// Disk is this machine's, the zero value where it is not encrypted or nobody has looked yet.
	Disk    func() unlock.Identity
	Name    func(roles.NodeID) string
	Changed func()
	Log     *slog.Logger

	// Only Run touches these: what it told last, when to tell it again, and why the witness did not answer.
	told telling
	next time.Time
	mute error

	mu   sync.Mutex
	kept *hearing // nil until it is read
}

// telling is what a master says to a witness.
type telling struct {
	line, secret string
	disk         unlock.Identity
	gone         []roles.NodeID
}

// hearing is the file.
type hearing struct {
	Witness string          `json:"witness,omitempty"`
	Gone    []roles.NodeID  `json:"gone,omitempty"`
	Self    unlock.Identity `json:"self,omitzero"`
}

const (
	// tellEvery is how often the witness hears again what it knows. It may have lost a key, or have an old one back.
	tellEvery = time.Hour
	// tellSoon is the pause after it did not answer.
	tellSoon = time.Minute
	// tellTime is for one answer.
	tellTime = 5 * time.Second
)

// Run tells the witness what is new.
func (w *Witness) Run(ctx context.Context, s *site.Snapshot) ([]string, error) {
	role := s.State.Roles[s.Self]
	if s.State.Policy.Witness == "" || role != roles.None && !role.IsMaster() {
		return nil, w.keep(hearing{})
	}
	secret, err := w.Secret(s)
	if err != nil || secret == "" {
		return nil, err
	}
	line, err := w.Line(s)
	if err != nil || line == "" {
		return nil, err
	}
	now := telling{line: line, secret: secret, disk: w.Disk(), gone: gone(s)}
	if time.Now().Before(w.next) && (w.mute != nil || reflect.DeepEqual(now, w.told)) {
		return w.said(now)
	}
	self, err := tell(ctx, now, s.Self)
	if err != nil && w.mute == nil {
		w.Log.Info("the witness does not hear whose disks to open", "error", err)
	}
	if w.mute, w.next = err, time.Now().Add(tellSoon); err != nil {
		return w.said(now)
	}
	w.told, w.next = now, time.Now().Add(tellEvery)
	if now.disk.Validate() != nil { // it may be read in a moment
		kept, err := w.read()
		if err != nil || kept.Witness != now.line {
			return nil, err
		}
		self = kept.Self
	}
	return nil, w.keep(hearing{Witness: now.line, Gone: now.gone, Self: self})
}

// gone are all who left the site or were thrown out. Some may have been masters.
func gone(s *site.Snapshot) (all []roles.NodeID) {
	for _, prefix := range []string{roles.PrefixRemoved, roles.PrefixRevoked} {
		for _, e := range s.View.List(prefix) {
			all = append(all, e.Node())
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// tell returns who the witness is to this master; the zero value where there is no disk, or the witness helps with none.
func tell(ctx context.Context, what telling, own roles.NodeID) (self unlock.Identity, err error) {
	place, err := witness.ParseSpec(what.line)
	if err != nil {
		return self, err
	}
	all := witness.NewClient(place, nil)
	defer all.Close()
	ask := func(of roles.NodeID, do func(context.Context, *witness.Client) error) error {
		ctx, cancel := context.WithTimeout(ctx, tellTime)
		defer cancel()
		key, err := hkdf.Key(sha256.New, []byte(what.secret), nil, "muster disk of "+string(of), sha256.Size)
		if err != nil {
			return err
		}
		return do(ctx, all.WithSecret(key))
	}
	for _, id := range what.gone {
		if err := ask(id, func(ctx context.Context, c *witness.Client) error { return c.Delete(ctx) }); err != nil {
			return self, err
		}
	}
	if what.disk.Validate() != nil {
		return self, nil
	}
	err = ask(own, func(ctx context.Context, c *witness.Client) error {
		disk, err := json.Marshal(what.disk)
		if err != nil {
			return err
		}
		answer, err := c.EnrolDisk(ctx, disk)
		if errors.Is(err, witness.ErrUnlockUnsupported) {
			return nil
		}
		if err == nil {
			err = json.Unmarshal(answer, &self)
		}
		if err == nil {
			err = self.Validate()
		}
		return err
	})
	if err != nil {
		return unlock.Identity{}, fmt.Errorf("have the witness help with this machine's disk: %w", err)
	}
	return self, nil
}

// said is what somebody has to do when the witness does not hear of those who left.
func (w *Witness) said(now telling) ([]string, error) {
	kept, err := w.read()
	// Disks are encrypted in all of a site, or in none. Another witness has never helped them.
	if err != nil || w.mute == nil || now.disk.Validate() != nil || kept.Witness != now.line {
		return nil, err
	}
	var unheard []string
	for _, id := range now.gone {
		if !slices.Contains(kept.Gone, id) {
			unheard = append(unheard, w.Name(id))
		}
	}
	if unheard == nil {
		return nil, nil
	}
	return []string{fmt.Sprintf("the witness has not heard yet that %s left the site, and would still help to open that disk: "+
		"switch the witness on, or delete its folder (%s)", strings.Join(unheard, ", "), w.mute)}, nil
}

// DiskHelper is the site's witness as a neighbour of this machine's disk.
type DiskHelper struct {
	Line     string          // the witness that answered last, as the policy names it; "" if this node has none
	Identity unlock.Identity // the zero value if the witness does not help
}

// Helper returns what the witness answered last.
func (w *Witness) Helper() (DiskHelper, error) {
	kept, err := w.read()
	return DiskHelper{Line: kept.Witness, Identity: kept.Self}, err
}

func (w *Witness) read() (hearing, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.kept != nil {
		return *w.kept, nil
	}
	var kept hearing
	text, err := os.ReadFile(w.Path)
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
	} else if err == nil && json.Unmarshal(text, &kept) != nil {
		kept = hearing{} // the witness says it again
	}
	if err != nil {
		return kept, fmt.Errorf("who the witness is to this machine's disk: %w", err)
	}
	w.kept = &kept
	return kept, nil
}

func (w *Witness) keep(now hearing) error {
	before, err := w.read()
	if err != nil || reflect.DeepEqual(now, before) {
		return err
	}
	if err := durable.WriteJSON(w.Path, now); err != nil {
		return err
	}
	w.mu.Lock()
	w.kept = &now
	w.mu.Unlock()
	if !reflect.DeepEqual(now.Self, before.Self) {
		w.Changed()
	}
	return nil
}
