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

	// silence is after what time of it a stream is given up. Etcd does the same.
	silence = 5 * time.Second
	// dialPause is between two tries to hear etcd.
	dialPause = 200 * time.Millisecond
	// unsaid bounds the words that wait for etcd.
	unsaid = 256
)

// session lasts as long as the etcd of this machine listens. Etcd dials as soon as it runs, and says who it is: nothing
// of that is configured.
type session struct {
	voter   uint64
	header  http.Header // of requests to etcd
	version string
	out     chan []byte
	fresh   bool // the third member has answered nothing yet
	end     context.CancelFunc
}

func (m *Member) server() *http.Server {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /raft/stream/message/{from}", m.talk)
	mux.HandleFunc("GET /raft/stream/msgapp/{from}", m.idle)
	mux.HandleFunc("POST /raft", m.takeMessage)
	mux.HandleFunc("POST /raft/snapshot", m.takeSnapshot)
	mux.HandleFunc("GET /raft/probing", func(w http.ResponseWriter, _ *http.Request) {
		_, _ = fmt.Fprintf(w, `{"OK":true,"Now":%q}`, time.Now().Format(time.RFC3339Nano))
	})
	mux.HandleFunc("GET /version", m.tellVersion)
	return &http.Server{
		Handler: mux, ReadHeaderTimeout: silence, IdleTimeout: time.Minute,
		ErrorLog: slog.NewLogLogger(m.Log.Handler(), slog.LevelDebug),
		TLSConfig: &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
			return certificates(m.Root)
		}},
	}
}

// certificates reads those by which members of etcd know each other. K3s changes them now and then, so they are read for
// each connection.
func certificates(root string) (*tls.Config, error) {
	folder := root + upstream.EtcdTLS
	own, err := tls.LoadX509KeyPair(folder+"peer-server-client.crt", folder+"peer-server-client.key")
	if err != nil {
		return nil, fmt.Errorf("read the certificate of etcd's members: %w", err)
	}
	text, err := os.ReadFile(folder + "peer-ca.crt")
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

// begin takes up a session with the etcd that dialed.
func (m *Member) begin(r *http.Request) (*session, context.Context, error) {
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
	s := &session{voter: voter, version: version, out: make(chan []byte, unsaid), fresh: true, end: cancel, header: http.Header{
		"X-Server-From": {own}, "X-Server-Version": {version}, "X-Min-Cluster-Version": {"3.0.0"},
		"X-Etcd-Cluster-Id": r.Header["X-Etcd-Cluster-Id"], "X-Raft-To": {strconv.FormatUint(voter, 16)},
	}}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.ctx.Err() != nil {
		cancel()
		return nil, nil, m.ctx.Err()
	}
	if m.etcd != nil {
		m.etcd.end()
	}
	m.etcd, m.voter, m.near = s, voter, false
	m.speaker = witness.NewProxy(voter, func() bool { return m.near })
	return s, ctx, nil
}

func (m *Member) finish(s *session) {
	s.end()
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.etcd == s {
		// An etcd that is gone leads no more. A question for it could have the witness wait for it, and not for the other one.
		m.etcd, m.speaker, m.alone = nil, nil, time.Time{}
	}
}

// talk is the stream on which etcd hears the third member. While it lasts, the third member hears etcd on another one.
func (m *Member) talk(w http.ResponseWriter, r *http.Request) {
	s, ctx, err := m.begin(r)
	if err != nil {
		http.Error(w, err.Error(), http.StatusNotFound)
		return
	}
	ended := make(chan struct{})
	go func() { defer close(ended); m.listen(ctx, s) }()
	defer func() { <-ended }()
	defer m.finish(s)
	stream(ctx, w, r, s.out, encode(raftpb.Message{Type: raftpb.MsgHeartbeat})) // one from nobody: it says that the stream lives
}

// idle is the stream for entries, of which a follower sends none.
func (m *Member) idle(w http.ResponseWriter, r *http.Request) {
	stream(r.Context(), w, r, nil, make([]byte, 1)) // the zero byte, too
}

func stream(ctx context.Context, w http.ResponseWriter, r *http.Request, out <-chan []byte, alive []byte) {
	// Etcd wants to see its own version, or an older one that has these streams.
	w.Header().Set("X-Server-Version", r.Header.Get("X-Server-Version"))
	w.WriteHeader(http.StatusOK)
	control := http.NewResponseController(w)
	beat := time.NewTicker(silence / 3)
	defer beat.Stop()
	for err := control.Flush(); err == nil; err = control.Flush() {
		var word []byte
		select {
		case <-ctx.Done():
			return
		case word = <-out:
		case <-beat.C:
			word = alive
		}
		_ = control.SetWriteDeadline(time.Now().Add(silence)) // a recorder in a test has none
		if _, err := w.Write(word); err != nil {
			return
		}
	}
}

// listen hears etcd until the session ends.
func (m *Member) listen(ctx context.Context, s *session) {
	for {
		err := m.listenOnce(ctx, s)
		if ctx.Err() != nil {
			return
		}
		m.Log.Debug("hear etcd", "error", err)
		_ = process.Sleep(ctx, dialPause)
	}
}

func (m *Member) listenOnce(ctx context.Context, s *session) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	alive := time.AfterFunc(silence, cancel)
	defer alive.Stop()
	config, err := certificates(m.Root)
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
		heard, err := readMessage(in)
		if err != nil {
			return err
		}
		alive.Reset(silence)
		m.hear(heard)
	}
}

// passOn has the other machine's etcd lead in the third member's place. An etcd that ends hands its office to the member to
// which it has been connected for longest, and that may be the third.
func (m *Member) passOn(ctx context.Context, s *session) error {
	ctx, cancel := context.WithTimeout(ctx, silence)
	defer cancel()
	config, err := certificates(m.Root)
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
			m.say(raftpb.Message{Type: raftpb.MsgTransferLeader, From: other.ID})
			return nil
		}
	}
	return errors.New("there is no other member")
}

func (m *Member) peerURL() string {
	if m.local != "" {
		return m.local
	}
	return upstream.EtcdPeerURL
}

// takeMessage is for what etcd says while the third member does not listen yet.
func (m *Member) takeMessage(w http.ResponseWriter, r *http.Request) {
	heard, err := decode(r.Body, uint64(r.ContentLength)) // an unknown length is too long
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	m.hear(heard)
	w.WriteHeader(http.StatusNoContent)
}

// takeSnapshot is for a database that etcd sends because the third member was silent for long. Nobody keeps it.
func (m *Member) takeSnapshot(w http.ResponseWriter, r *http.Request) {
	heard, err := readMessage(r.Body)
	if err == nil {
		_, err = io.Copy(io.Discard, r.Body)
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	m.hear(heard)
	w.WriteHeader(http.StatusNoContent)
}

// tellVersion says what the etcd of this machine is. The version of the cluster is that of its oldest member, so it rises
// once both machines have the new one.
func (m *Member) tellVersion(w http.ResponseWriter, _ *http.Request) {
	m.mu.Lock()
	s := m.etcd
	m.mu.Unlock()
	if s == nil {
		http.Error(w, "etcd has not said yet what it is", http.StatusServiceUnavailable)
		return
	}
	minor := strings.TrimSuffix(s.version, path.Ext(s.version))
	_, _ = fmt.Fprintf(w, `{"etcdserver":%q,"etcdcluster":%q}`, s.version, minor+".0")
}
