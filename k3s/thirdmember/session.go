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
	"github.com/muster-edge/muster/k3s/upstream"
	"github.com/muster-edge/muster/p2p/witness"
)

const (

	// streamTimeout closes a silent stream. etcd uses the same value.
	streamTimeout = 5 * time.Second
	// redialInterval is the delay between attempts to connect to etcd.
	redialInterval = 200 * time.Millisecond
	// sendQueueSize limits the messages that are queued for etcd.
	sendQueueSize = 256
)

// session lasts while the local etcd keeps its message stream open. etcd connects as soon as it starts and identifies
// itself, so none of this is configured.
type session struct {
	voter   uint64
	header  http.Header // of requests to etcd
	version string
	out     chan []byte
	fresh   bool // the third member has not responded yet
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

// peerTLSConfig loads etcd's peer certificates. K3s rotates them, so they are loaded for each connection.
func peerTLSConfig(root string) (*tls.Config, error) {
	dir := root + upstream.EtcdTLS
	own, err := tls.LoadX509KeyPair(dir+"peer-server-client.crt", dir+"peer-server-client.key")
	if err != nil {
		return nil, fmt.Errorf("read the etcd peer certificate: %w", err)
	}
	text, err := os.ReadFile(dir + "peer-ca.crt")
	pool := x509.NewCertPool()
	if err == nil && !pool.AppendCertsFromPEM(text) {
		err = errors.New("the file contains no certificate")
	}
	if err != nil {
		return nil, fmt.Errorf("read the etcd peer CA: %w", err)
	}
	return &tls.Config{
		Certificates: []tls.Certificate{own}, RootCAs: pool,
		ClientCAs: pool, ClientAuth: tls.RequireAndVerifyClientCert, MinVersion: tls.VersionTLS12,
	}, nil
}

// openSession starts a session with the etcd that connected, replacing any earlier one.
func (m *Member) openSession(r *http.Request) (*session, context.Context, error) {
	voter, err := strconv.ParseUint(r.Header.Get("X-Server-From"), 16, 64)
	if err != nil {
		return nil, nil, err
	}
	version := r.Header.Get("X-Server-Version")
	own := strconv.FormatUint(m.ID, 16)
	if r.Header.Get("X-Raft-To") != own {
		return nil, nil, fmt.Errorf("wrong recipient: the tiebreaker's member ID is %s", own)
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
	m.proxy = witness.NewProxy(witness.LogEtcd, m.Master, func() bool { return m.peerCaughtUp })
	return s, ctx, nil
}

func (m *Member) closeSession(s *session) {
	s.cancel()
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.session == s {
		// A disconnected etcd is no longer the leader. Further requests on its behalf could make the witness wait for
		// it instead of the other master.
		m.session, m.proxy, m.soloSince = nil, nil, time.Time{}
	}
}

// handleMessageStream serves the stream of messages to etcd. While it is open, receiveLoop reads etcd's messages on
// another stream.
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
	writeStream(ctx, w, r, s.out, encode(raftpb.Message{Type: raftpb.MsgHeartbeat})) // a heartbeat without a sender is the keepalive
}

// handleAppendStream serves the stream of entries, on which a follower sends only keepalives.
func (m *Member) handleAppendStream(w http.ResponseWriter, r *http.Request) {
	writeStream(r.Context(), w, r, nil, make([]byte, 1)) // a zero byte is the keepalive
}

func writeStream(ctx context.Context, w http.ResponseWriter, r *http.Request, out <-chan []byte, alive []byte) {
	// etcd expects its own version, or an older one that supports these streams.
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

// receiveLoop reads etcd's messages until the session is closed.
func (m *Member) receiveLoop(ctx context.Context, s *session) {
	for {
		err := m.receive(ctx, s)
		if ctx.Err() != nil {
			return
		}
		m.Log.Debug("etcd message stream failed", "error", err)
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
		text, _ := io.ReadAll(io.LimitReader(response.Body, 1<<10)) // best effort: the status suffices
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

// requestTransfer asks the local etcd, in the other master's name, to transfer its leadership there.
func (m *Member) requestTransfer(ctx context.Context, s *session) error {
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

// handleMessage receives the messages that etcd posts before the third member's stream is connected.
func (m *Member) handleMessage(w http.ResponseWriter, r *http.Request) {
	msg, err := decode(r.Body, uint64(r.ContentLength)) // an unknown length is rejected as too large
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	m.step(msg)
	w.WriteHeader(http.StatusNoContent)
}

// handleSnapshot receives the snapshot that etcd sends when the third member has fallen far behind. It discards the
// database.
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

// handleVersion reports the local etcd's version. The cluster version is that of the oldest member, so it advances once
// both masters are upgraded.
func (m *Member) handleVersion(w http.ResponseWriter, _ *http.Request) {
	m.mu.Lock()
	s := m.session
	m.mu.Unlock()
	if s == nil {
		http.Error(w, "the etcd version is not known yet", http.StatusServiceUnavailable)
		return
	}
	minor := strings.TrimSuffix(s.version, path.Ext(s.version))
	_, _ = fmt.Fprintf(w, `{"etcdserver":%q,"etcdcluster":%q}`, s.version, minor+".0")
}
