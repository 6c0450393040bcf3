package thirdmember

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"path"
	"strconv"
	"strings"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/node/k3s/upstream"
	"github.com/muster-edge/muster/p2p/witness"
)

const (

	// streamTimeout is after what time of it a stream is given up. Etcd does the same.
	streamTimeout = 5 * time.Second
	// redialInterval is between two tries to hear etcd.
	redialInterval = 200 * time.Millisecond
	// sendQueueSize bounds the words that wait for etcd.
	sendQueueSize = 256
)

// session lasts as long as the etcd of this machine listens. Etcd dials as soon as it runs, and says who it is: nothing
// of that is configured.
type session struct {
	voter   uint64
	header  http.Header // of requests to etcd
	version string
	out     chan []byte
	fresh   bool // the third member has answered nothing yet
	cancel  context.CancelFunc
}

func (m *Member) newServer() *http.Server {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /raft/stream/message/{from}", m.handleMessageStream)
	mux.HandleFunc("GET /raft/stream/msgapp/{from}", m.handleAppendStream)
	mux.HandleFunc("POST /raft", m.handleMessage)
	mux.HandleFunc("POST /raft/snapshot", m.handleSnapshot)
	mux.HandleFunc("GET /raft/probing", func(w http.ResponseWriter, _ *http.Request) {
		_, _ = fmt.Fprintf(w, `{"OK":true,"Now":%q}`, time.Now().Format(time.RFC3339Nano))
	})
	mux.HandleFunc("GET /version", m.handleVersion)
	return &http.Server{
		Handler: mux, ReadHeaderTimeout: streamTimeout, IdleTimeout: time.Minute,
		ErrorLog: slog.NewLogLogger(m.Log.Handler(), slog.LevelDebug),
		TLSConfig: &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
			return peerTLSConfig(m.Root)
		}},
	}
}

// peerTLSConfig reads those by which members of etcd know each other. K3s changes them now and then, so they are read for
// each connection.
func peerTLSConfig(root string) (*tls.Config, error) {
	dir := root + upstream.EtcdTLS
	own, err := tls.LoadX509KeyPair(dir+"peer-server-client.crt", dir+"peer-server-client.key")
	if err != nil {
		return nil, fmt.Errorf("read the certificate of etcd's members: %w", err)
	}
	text, err := os.ReadFile(dir + "peer-ca.crt")
	pool := x509.NewCertPool()
	if err == nil && !pool.AppendCertsFromPEM(text) {
		err = errors.New("there is none in it")
	}
	if err != nil {
		return nil, fmt.Errorf("read the authority of etcd's members: %w", err)
	}
	return &tls.Config{
		Certificates: []tls.Certificate{own}, RootCAs: pool,
		ClientCAs: pool, ClientAuth: tls.RequireAndVerifyClientCert, MinVersion: tls.VersionTLS12,
	}, nil
}

// openSession takes up a session with the etcd that dialed.
func (m *Member) openSession(r *http.Request) (*session, context.Context, error) {
	voter, err := strconv.ParseUint(r.Header.Get("X-Server-From"), 16, 64)
	if err != nil {
		return nil, nil, err
	}
	version := r.Header.Get("X-Server-Version")
	own := strconv.FormatUint(m.ID, 16)
	if r.Header.Get("X-Raft-To") != own {
		return nil, nil, fmt.Errorf("the third member is %s", own)
	}
	ctx, cancel := context.WithCancel(r.Context())
	s := &session{voter: voter, version: version, out: make(chan []byte, sendQueueSize), fresh: true, cancel: cancel, header: http.Header{
		"X-Server-From": {own}, "X-Server-Version": {version}, "X-Min-Cluster-Version": {"3.0.0"},
		"X-Etcd-Cluster-Id": r.Header["X-Etcd-Cluster-Id"], "X-Raft-To": {strconv.FormatUint(voter, 16)},
	}}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.ctx.Err() != nil {
		cancel()
		return nil, nil, m.ctx.Err()
	}
	if m.session != nil {
		m.session.cancel()
	}
	m.session, m.voter, m.peerCaughtUp = s, voter, false
	m.proxy = witness.NewProxy(voter, func() bool { return m.peerCaughtUp })
	return s, ctx, nil
}

func (m *Member) closeSession(s *session) {
	s.cancel()
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.session == s {
		// An etcd that is gone leads no more. A question for it could have the witness wait for it, and not for the other one.
		m.session, m.proxy, m.soloSince = nil, nil, time.Time{}
	}
}

// handleMessageStream is the stream on which etcd hears the third member. While it lasts, the third member hears etcd on another one.
func (m *Member) handleMessageStream(w http.ResponseWriter, r *http.Request) {
	s, ctx, err := m.openSession(r)
	if err != nil {
		http.Error(w, err.Error(), http.StatusNotFound)
		return
	}
	done := make(chan struct{})
	go func() { defer close(done); m.receiveLoop(ctx, s) }()
	defer func() { <-done }()
	defer m.closeSession(s)
	writeStream(ctx, w, r, s.out, encode(raftpb.Message{Type: raftpb.MsgHeartbeat})) // one from nobody: it says that the stream lives
}

// handleAppendStream is the stream for entries, of which a follower sends none.
func (m *Member) handleAppendStream(w http.ResponseWriter, r *http.Request) {
	writeStream(r.Context(), w, r, nil, make([]byte, 1)) // the zero byte, too
}

func writeStream(ctx context.Context, w http.ResponseWriter, r *http.Request, out <-chan []byte, alive []byte) {
	// Etcd wants to see its own version, or an older one that has these streams.
	w.Header().Set("X-Server-Version", r.Header.Get("X-Server-Version"))
	w.WriteHeader(http.StatusOK)
	control := http.NewResponseController(w)
	beat := time.NewTicker(streamTimeout / 3)
	defer beat.Stop()
	for err := control.Flush(); err == nil; err = control.Flush() {
		var frame []byte
		select {
		case <-ctx.Done():
			return
		case frame = <-out:
		case <-beat.C:
			frame = alive
		}
		_ = control.SetWriteDeadline(time.Now().Add(streamTimeout)) // a recorder in a test has none
		if _, err := w.Write(frame); err != nil {
			return
		}
	}
}

// receiveLoop hears etcd until the session ends.
func (m *Member) receiveLoop(ctx context.Context, s *session) {
	for {
		err := m.receive(ctx, s)
		if ctx.Err() != nil {
			return
		}
		m.Log.Debug("hear etcd", "error", err)
		_ = process.Sleep(ctx, redialInterval)
	}
}

func (m *Member) receive(ctx context.Context, s *session) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	alive := time.AfterFunc(streamTimeout, cancel)
	defer alive.Stop()
	config, err := peerTLSConfig(m.Root)
	if err != nil {
		return err
	}
	transport := &http.Transport{DialContext: upstream.Dial, TLSClientConfig: config, DisableKeepAlives: true}
	request, err := http.NewRequestWithContext(ctx, http.MethodGet,
		m.peerURL()+"/raft/stream/message/"+strconv.FormatUint(m.ID, 16), nil)
	if err != nil {
		return err
	}
	request.Header = s.header.Clone()
	response, err := transport.RoundTrip(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		text, _ := io.ReadAll(io.LimitReader(response.Body, 1<<10)) // the status says enough
		return fmt.Errorf("%s: %s", response.Status, strings.TrimSpace(string(text)))
	}
	for in := bufio.NewReader(response.Body); ; {
		msg, err := readMessage(in)
		if err != nil {
			return err
		}
		alive.Reset(streamTimeout)
		m.step(msg)
	}
}

// forwardLeadership has the other machine's etcd lead in the third member's place. An etcd that ends hands its office to the member to
// which it has been connected for longest, and that may be the third.
func (m *Member) forwardLeadership(ctx context.Context, s *session) error {
	ctx, cancel := context.WithTimeout(ctx, streamTimeout)
	defer cancel()
	config, err := peerTLSConfig(m.Root)
	if err != nil {
		return err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, m.peerURL()+"/members", nil)
	if err != nil {
		return err
	}
	response, err := (&http.Transport{DialContext: upstream.Dial, TLSClientConfig: config, DisableKeepAlives: true}).RoundTrip(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	var members []struct {
		ID      uint64 `json:"id"`
		Learner bool   `json:"isLearner"`
	}
	if err := json.NewDecoder(io.LimitReader(response.Body, 1<<20)).Decode(&members); err != nil {
		return err
	}
	for _, other := range members {
		if other.ID != m.ID && other.ID != s.voter && !other.Learner {
			m.mu.Lock()
			defer m.mu.Unlock()
			m.send(raftpb.Message{Type: raftpb.MsgTransferLeader, From: other.ID})
			return nil
		}
	}
	return errors.New("there is no other member")
}

func (m *Member) peerURL() string {
	if m.localPeerURL != "" {
		return m.localPeerURL
	}
	return upstream.EtcdPeerURL
}

// handleMessage is for what etcd says while the third member does not listen yet.
func (m *Member) handleMessage(w http.ResponseWriter, r *http.Request) {
	msg, err := decode(r.Body, uint64(r.ContentLength)) // an unknown length is too long
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	m.step(msg)
	w.WriteHeader(http.StatusNoContent)
}

// handleSnapshot is for a database that etcd sends because the third member was silent for long. Nobody keeps it.
func (m *Member) handleSnapshot(w http.ResponseWriter, r *http.Request) {
	msg, err := readMessage(r.Body)
	if err == nil {
		_, err = io.Copy(io.Discard, r.Body)
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	m.step(msg)
	w.WriteHeader(http.StatusNoContent)
}

// handleVersion says what the etcd of this machine is. The version of the cluster is that of its oldest member, so it rises
// once both machines have the new one.
func (m *Member) handleVersion(w http.ResponseWriter, _ *http.Request) {
	m.mu.Lock()
	s := m.session
	m.mu.Unlock()
	if s == nil {
		http.Error(w, "etcd has not said yet what it is", http.StatusServiceUnavailable)
		return
	}
	minor := strings.TrimSuffix(s.version, path.Ext(s.version))
	_, _ = fmt.Fprintf(w, `{"etcdserver":%q,"etcdcluster":%q}`, s.version, minor+".0")
}
