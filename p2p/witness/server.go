package witness

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math/big"
	"net"
	"net/http"
	"net/netip"
	"time"

	"github.com/muster-edge/muster/internal/connlimit"
)

// request is all that a witness is ever told: no data, no names, no token. Ballot is a secret of the site's masters;
// the witness keeps its hash. Pass is for opening one.
type request struct {
	Ballot   []byte    `json:"ballot"`
	Open     []byte    `json:"open,omitempty"` // the pass
	Drop     bool      `json:"drop,omitempty"`
	Question *Question `json:"question,omitempty"`
	// Disk is a machine whose disk the witness is to help open; the pass goes with it.
	Disk json.RawMessage `json:"disk,omitempty"`
}

// ballotLen is the length of a ballot's secret, in bytes.
const ballotLen = 32

// maxConnections bounds who asks at once, or holds a connection for the next question.
const maxConnections = 512

// Disks helps machines on the witness's own link to open their disks (upgrade/unlock.Helper). Only the two of them
// understand what a machine says of itself, and what the answer to that is.
type Disks interface {
	Register(name string, machine []byte) (self []byte, err error)
	Revoke(name string) error
	Serve(ctx context.Context, log *slog.Logger) error
}

// Server keeps ballots for any number of sites, over TLS with a key of its own.
type Server struct {
	Keeper *Keeper
	Disks  Disks // nil if this witness helps with none
	// Allow reports whether a source address may connect; nil allows all.
	Allow func(netip.Addr) bool
	Log   *slog.Logger
	id    identity
}

// NewServer opens a witness in a folder, or makes one.
func NewServer(dir string, log *slog.Logger) (*Server, error) {
	keeper, err := OpenKeeper(dir, time.Now)
	if err != nil {
		return nil, err
	}
	id, err := openIdentity(dir)
	if err != nil {
		return nil, errors.Join(err, keeper.Close())
	}
	return &Server{Keeper: keeper, Log: log, id: id}, nil
}

// Close lets another process keep the ballots.
func (s *Server) Close() error { return s.Keeper.Close() }

// Place returns the line with which masters find this witness at HOST:PORT.
func (s *Server) Place(address string) (Place, error) {
	p, err := s.id.place(address)
	if err != nil {
		return Place{}, err
	}
	return p, p.check()
}

// Listen listens at HOST:PORT, for [Server.Serve].
func (s *Server) Listen(ctx context.Context, address string) (net.Listener, error) {
	return connlimit.New(maxConnections, s.Allow).Listen(ctx, "tcp", address)
}

// Serve answers until ctx ends.
func (s *Server) Serve(ctx context.Context, listener net.Listener) error {
	certificate, err := s.certificate()
	if err != nil {
		return fmt.Errorf("make the witness's certificate: %w", err)
	}
	server := connlimit.HTTP(s, s.Log)
	server.TLSConfig = &tls.Config{MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{certificate}}
	stop := context.AfterFunc(ctx, func() { _ = server.Close() })
	defer stop()
	err = server.ServeTLS(listener, "", "")
	if ctx.Err() != nil && errors.Is(err, http.ErrServerClosed) {
		return nil
	}
	return err
}

// certificate is made anew at each start. Who asks compares its key, and nothing else of it.
func (s *Server) certificate() (tls.Certificate, error) {
	key := s.id.key()
	der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{SerialNumber: big.NewInt(1)},
		&x509.Certificate{SerialNumber: big.NewInt(1)}, key.Public(), key)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, err
}

// ServeHTTP implements [http.Handler].
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var q request
	// All of it is in memory already, see package door.
	if err := json.NewDecoder(r.Body).Decode(&q); err != nil || len(q.Ballot) != ballotLen {
		http.Error(w, "this is a witness of Muster, and it takes questions of masters alone", http.StatusBadRequest)
		return
	}
	hash := sha256.Sum256(q.Ballot)
	name := hex.EncodeToString(hash[:])
	answer, err := s.answer(q, name)
	switch {
	case err == nil:
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(answer) // who asked may be gone
	case errors.Is(err, errPass):
		http.Error(w, err.Error(), http.StatusForbidden)
	case errors.Is(err, ErrUnknown):
		http.Error(w, err.Error(), http.StatusNotFound)
	case errors.Is(err, ErrFull):
		http.Error(w, err.Error(), http.StatusInsufficientStorage)
	case errors.Is(err, ErrNoDisks):
		http.Error(w, err.Error(), http.StatusNotImplemented)
	case errors.Is(err, errHelp):
		http.Error(w, err.Error(), http.StatusUnprocessableEntity)
	default:
		s.Log.Error("the witness cannot write", "error", err)
		http.Error(w, "the witness cannot write to its disk", http.StatusInternalServerError)
	}
}

var (
	errPass = errors.New("the pass is wrong")
	errHelp = errors.New("the witness cannot help with this disk")
)

func (s *Server) answer(q request, name string) (answer any, err error) {
	if (q.Open != nil || q.Disk != nil) && subtle.ConstantTimeCompare(q.Open, s.id.Pass) != 1 {
		return nil, errPass
	}
	switch {
	case q.Disk != nil && s.Disks == nil:
		return nil, ErrNoDisks
	case q.Disk != nil:
		self, err := s.Disks.Register(name, q.Disk)
		if err != nil {
			return nil, fmt.Errorf("%w: %w", errHelp, err)
		}
		return json.RawMessage(self), nil
	case q.Open != nil:
		return Answer{}, s.Keeper.Open(name)
	case q.Drop:
		err := s.Keeper.Drop(name)
		if s.Disks != nil {
			err = errors.Join(err, s.Disks.Revoke(name))
		}
		return Answer{}, err
	case q.Question != nil:
		return s.Keeper.Answer(name, *q.Question)
	}
	return Answer{}, nil
}
