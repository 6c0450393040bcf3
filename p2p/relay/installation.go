package relay

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/gofrs/flock"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/repair"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/roster"
	"github.com/muster-edge/muster/p2p/witness"
)

// MaxInstallationSize limits an encoded [Installation], in bytes.
const MaxInstallationSize = 16 << 20

// Installation is all that a server needs to become a relay. It has the relay's private key.
type Installation struct {
	// ID is random. A server that gets a new one discards its roster and its votes.
	ID   string `json:"id"`
	Seed []byte `json:"seed"`
	// Address is the HOST:PORT that clients dial.
	Address string        `json:"address"`
	Roster  roster.Roster `json:"roster"`
}

var validInstallationID = regexp.MustCompile(`^[A-Z2-7]{1,64}$`)

// NewInstallation returns an installation with a new ID.
func NewInstallation(seed []byte, address string, r roster.Roster) Installation {
	return Installation{ID: rand.Text(), Seed: seed, Address: address, Roster: r}
}

// ParseInstallation decodes and validates an installation. Errors quote nothing.
func ParseInstallation(text []byte) (in Installation, _ error) {
	isDecoded := json.Unmarshal(text, &in) == nil && validInstallationID.MatchString(in.ID)
	if _, err := in.Spec(); err != nil || !isDecoded || len(in.Roster.Admins.Keys) == 0 {
		return Installation{}, errors.New("expected the output of `muster relay export`. If that command failed, " +
			"correct its error and repeat it")
	}
	return in, nil
}

// Spec returns the spec of the installation's witness.
func (in Installation) Spec() (witness.Spec, error) {
	key, err := identity.FromSeed(in.Seed)
	if err != nil {
		return witness.Spec{}, err
	}
	return witness.NewSpec(key, in.Address)
}

// Options configures a [Server].
type Options struct {
	Installation Installation
	// Dir holds what has changed since the installation.
	Dir string
	Log *slog.Logger
}

const (
	installationPrefix = "installation-"
	stateFile          = "relay.json"
)

// state is the content of stateFile.
type state struct {
	// Incarnation is not part of the installation, which may be used on two servers.
	Incarnation string        `json:"incarnation"`
	Roster      roster.Roster `json:"roster"`
}

// Open opens a relay and its witness. The caller must close it.
func Open(o Options) (*Server, error) {
	spec, err := o.Installation.Spec()
	if err != nil {
		return nil, err
	}
	s := newServer(spec.Relay(), o.Log)
	if err := s.open(o); err != nil {
		return nil, errors.Join(fmt.Errorf("open the relay's state in %s: %w", o.Dir, err), s.Close())
	}
	return s, nil
}

func (s *Server) open(o Options) error {
	key, err := identity.FromSeed(o.Installation.Seed)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(o.Dir, 0o700); err != nil {
		return err
	}
	lock := flock.New(filepath.Join(o.Dir, "lock"))
	s.closers = append(s.closers, lock)
	if isLocked, err := lock.TryLock(); err != nil {
		return err
	} else if !isLocked {
		return witness.ErrLocked
	}
	dir := filepath.Join(o.Dir, installationPrefix+o.Installation.ID)
	s.stateFile = repair.SpareOf(filepath.Join(dir, stateFile))
	_ = s.stateFile.Heal(repair.Journal{Dir: dir}) // a relay starts on a full disk
	switch err = s.stateFile.ReadJSON(&s.state); {
	case errors.Is(err, fs.ErrNotExist):
		err = s.install(o, dir)
	case err != nil: // the installation's roster would admit those who were denied since
		err = fmt.Errorf("%w; install the relay again with `muster relay export`", err)
	}
	if err != nil {
		return err
	}
	s.roster.Store(roster.NewIndex(s.state.Roster))
	s.witness, err = witness.Open(witness.Config{
		Dir: dir, Key: key, Incarnation: s.state.Incarnation, Roster: s.roster.Load(), Log: o.Log,
	})
	if err == nil {
		s.closers = append(s.closers, s.witness)
	}
	return err
}

// install replaces the state of all installations with a new incarnation in dir.
func (s *Server) install(o Options, dir string) error {
	entries, err := os.ReadDir(o.Dir)
	for _, entry := range entries {
		if strings.HasPrefix(entry.Name(), installationPrefix) {
			err = errors.Join(err, os.RemoveAll(filepath.Join(o.Dir, entry.Name())))
		}
	}
	if err := errors.Join(err, os.Mkdir(dir, 0o700), durable.Sync(o.Dir)); err != nil {
		return err
	}
	s.state.Incarnation = rand.Text()
	s.state.Roster, _ = s.roster.Load().Merge(o.Installation.Roster)
	return s.stateFile.WriteJSON(s.state)
}

// Listen listens at HOST:PORT, for [Server.Serve].
func (s *Server) Listen(ctx context.Context, address string) (net.Listener, error) {
	return s.witness.Listen(ctx, address)
}

// Serve serves the relay and the witness until ctx is done.
func (s *Server) Serve(ctx context.Context, listener net.Listener) error {
	return s.witness.Serve(ctx, listener, s.handler(s.witness))
}
