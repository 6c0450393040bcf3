package witness

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"math/big"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/muster-edge/muster/internal/connlimit"
	"github.com/muster-edge/muster/p2p/roster"
	"github.com/muster-edge/muster/roles/vip"
)

// wireRequest is everything that a witness receives; it includes no data, names or token.
type wireRequest struct {
	Credential
	Enrol   *enrolRequest `json:"enrol,omitempty"`
	Create  bool          `json:"create,omitempty"`
	Delete  bool          `json:"delete,omitempty"`
	Request *Request      `json:"request,omitempty"`
	// VIP is a message of the lease on the site's virtual IP. It does not include the address.
	VIP *vip.Message `json:"vip,omitempty"`
}

func (r wireRequest) isValidAt(witness Spec) bool {
	return (r.Enrol == nil || len(r.Enrol.Masters) <= maxMasters) && r.Credential.isValidAt(witness)
}

const (
	// maxConnections bounds the concurrent connections, including idle ones.
	maxConnections = 2048
	// staleAfter exceeds a round trip. A master whose idle connection is evicted only has to connect again.
	staleAfter = time.Second
)

// Server serves vote states for many sites, over TLS with its own key.
type Server struct {
	cfg    Config
	votes  *VoteStore
	claims *claimStore
	roster atomic.Pointer[roster.Index]

	// writing serialises the changes of claims. A request first takes its account's mutex in queues, so that a flood
	// from one site delays another by one write.
	writing sync.Mutex
	queues  sync.Map
}

// Close releases the state directory for other processes.
func (s *Server) Close() error { return s.votes.Close() }

// Listen listens at HOST:PORT, for [Server.Serve].
func (s *Server) Listen(ctx context.Context, address string) (net.Listener, error) {
	return connlimit.New(maxConnections, nil).EvictingStale(staleAfter).Listen(ctx, "tcp", address)
}

// Serve handles requests until ctx is done. handler is s, or adds routes to those of s.
func (s *Server) Serve(ctx context.Context, listener net.Listener, handler http.Handler) error {
	certificate, err := s.certificate()
	if err != nil {
		return fmt.Errorf("create witness certificate: %w", err)
	}
	server := connlimit.NewHTTPServer(handler, s.cfg.Log)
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
	key := s.cfg.Key.Ed25519()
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
	if err := json.NewDecoder(r.Body).Decode(&req); err != nil || !req.isValidAt(specOf(s.cfg.Key)) {
		http.Error(w, "invalid request; this is a Muster witness, which serves only masters", http.StatusBadRequest)
		return
	}
	resp, err := s.handle(req)
	switch {
	case err == nil:
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(resp) // the client may have disconnected
	case errors.As(err, new(RefusalError)):
		http.Error(w, err.Error(), http.StatusForbidden)
	case errors.Is(err, ErrNotFound):
		http.Error(w, err.Error(), http.StatusNotFound)
	case errors.Is(err, ErrFull):
		http.Error(w, err.Error(), http.StatusInsufficientStorage)
	default:
		s.cfg.Log.Error("failed to write witness state", "error", err)
		http.Error(w, "the witness cannot write to its disk", http.StatusInternalServerError)
	}
}

// RefusalError is a witness's reason for not serving a node.
type RefusalError string

func (e RefusalError) Error() string { return string(e) }

const (
	errDenied      RefusalError = "the witness's roster denies this node"
	errUnlisted    RefusalError = "the witness's roster has neither this node nor the site's current token"
	errNotMaster   RefusalError = "this node is not one of the tiebreaker's two masters"
	errNotEnrolled RefusalError = "not all masters have enrolled with this installation of the witness"
)
