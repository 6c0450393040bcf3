package witness

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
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
	"github.com/muster-edge/muster/internal/repair"
	"github.com/muster-edge/muster/roles/vip"
)

// wireRequest is everything that a witness receives; it includes no data, names or token. Secret is shared by the
// site's masters and identifies the vote state. The witness stores only its hash.
type wireRequest struct {
	Secret  []byte   `json:"secret"`
	Pass    []byte   `json:"pass,omitempty"` // authorizes creating a vote state
	Delete  bool     `json:"delete,omitempty"`
	Request *Request `json:"request,omitempty"`
	// VIP is a message of the lease on the site's virtual IP. It does not include the address.
	VIP *vip.Message `json:"vip,omitempty"`
	// Disk registers a machine for disk unlocking. It requires Pass.
	Disk json.RawMessage `json:"disk,omitempty"`
}

// secretLen is the length of a vote state's secret, in bytes.
const secretLen = 32

// maxConnections bounds concurrent connections, including idle ones.
const maxConnections = 512

// DiskUnlocker helps machines on the witness's link unlock their disks (upgrade/unlock.Helper). The arguments and
// results of Register are opaque to this package.
type DiskUnlocker interface {
	Register(name string, machine []byte) (self []byte, err error)
	Revoke(name string) error
	Serve(ctx context.Context, log *slog.Logger) error
}

// Server serves vote states for many sites, over TLS with its own key.
type Server struct {
	Store    *VoteStore
	Unlocker DiskUnlocker // nil disables disk unlocking
	// Allow reports whether a source address may connect; nil allows all.
	Allow func(netip.Addr) bool
	Log   *slog.Logger
	id    identity
}

// NewServer opens or creates a witness in dir.
func NewServer(dir string, log *slog.Logger) (*Server, error) {
	repairs := repair.Journal{Dir: dir}
	store, err := OpenVoteStore(dir, time.Now, repairs)
	if err != nil {
		return nil, err
	}
	id, err := openIdentity(dir, repairs)
	if err != nil {
		return nil, errors.Join(err, store.Close())
	}
	for _, r := range repairs.Recent() {
		log.Warn("a damaged file was restored from its copy; check the disk", "error", r.Cause)
	}
	return &Server{Store: store, Log: log, id: id}, nil
}

// Close releases the state directory for other processes.
func (s *Server) Close() error { return s.Store.Close() }

// Spec returns the [Spec] of this witness at address (HOST:PORT).
func (s *Server) Spec(address string) (Spec, error) {
	p, err := s.id.spec(address)
	if err != nil {
		return Spec{}, err
	}
	return p, p.validate()
}

// Listen listens at HOST:PORT, for [Server.Serve].
func (s *Server) Listen(ctx context.Context, address string) (net.Listener, error) {
	return connlimit.New(maxConnections, s.Allow).Listen(ctx, "tcp", address)
}

// Serve handles requests until ctx is done.
func (s *Server) Serve(ctx context.Context, listener net.Listener) error {
	return s.serve(ctx, listener, s)
}

func (s *Server) serve(ctx context.Context, listener net.Listener, handler http.Handler) error {
	certificate, err := s.certificate()
	if err != nil {
		return fmt.Errorf("create witness certificate: %w", err)
	}
	server := connlimit.NewHTTPServer(handler, s.Log)
	server.TLSConfig = &tls.Config{MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{certificate}}
	stop := context.AfterFunc(ctx, func() { _ = server.Close() })
	defer stop()
	err = server.ServeTLS(listener, "", "")
	if ctx.Err() != nil && errors.Is(err, http.ErrServerClosed) {
		return nil
	}
	return err
}

// certificate creates a self-signed certificate at each start. Clients check only its key. It is always
// valid, because a proxy that intercepts TLS may copy its dates.
func (s *Server) certificate() (tls.Certificate, error) {
	key := s.id.key()
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), NotBefore: time.Unix(0, 0),
		NotAfter: time.Date(9999, time.December, 31, 23, 59, 59, 0, time.UTC), // no expiry, RFC 5280 §4.1.2.5
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, err
}

// ServeHTTP implements [http.Handler].
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var req wireRequest
	// The body is already buffered and bounded; see package connlimit.
	if err := json.NewDecoder(r.Body).Decode(&req); err != nil || len(req.Secret) != secretLen {
		http.Error(w, "invalid request; this is a Muster witness, which serves only masters", http.StatusBadRequest)
		return
	}
	hash := sha256.Sum256(req.Secret)
	name := hex.EncodeToString(hash[:])
	resp, err := s.handle(req, name)
	switch {
	case err == nil:
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(resp) // the client may have disconnected
	case errors.Is(err, errWrongPass):
		http.Error(w, err.Error(), http.StatusForbidden)
	case errors.Is(err, ErrNotFound):
		http.Error(w, err.Error(), http.StatusNotFound)
	case errors.Is(err, ErrFull):
		http.Error(w, err.Error(), http.StatusInsufficientStorage)
	case errors.Is(err, ErrUnlockUnsupported):
		http.Error(w, err.Error(), http.StatusNotImplemented)
	case errors.Is(err, errRegisterDisk):
		http.Error(w, err.Error(), http.StatusUnprocessableEntity)
	default:
		s.Log.Error("failed to write witness state", "error", err)
		http.Error(w, "the witness cannot write to its disk", http.StatusInternalServerError)
	}
}

var (
	errWrongPass    = errors.New("invalid witness password")
	errRegisterDisk = errors.New("the witness cannot register this disk")
)

func (s *Server) handle(req wireRequest, name string) (resp any, err error) {
	if (req.Pass != nil || req.Disk != nil) && !s.id.accepts(req.Pass) {
		return nil, errWrongPass
	}
	switch {
	case req.Disk != nil && s.Unlocker == nil:
		return nil, ErrUnlockUnsupported
	case req.Disk != nil:
		self, err := s.Unlocker.Register(name, req.Disk)
		if err != nil {
			return nil, fmt.Errorf("%w: %w", errRegisterDisk, err)
		}
		return json.RawMessage(self), nil
	case req.Pass != nil:
		return Response{}, s.Store.Create(name)
	case req.Delete:
		err := s.Store.Delete(name)
		if s.Unlocker != nil {
			err = errors.Join(err, s.Unlocker.Revoke(name))
		}
		return Response{}, err
	case req.VIP != nil:
		return s.Store.LeaseVIP(name, *req.VIP)
	case req.Request != nil:
		return s.Store.Apply(name, *req.Request)
	}
	return Response{}, nil
}
