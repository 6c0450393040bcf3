package server

import (
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"path/filepath"
	"sync"
	"time"

	"github.com/muster-edge/muster/e2e/k3slab/agent"
	"github.com/muster-edge/muster/e2e/k3slab/front"
	"github.com/muster-edge/muster/e2e/k3slab/pki"
	"github.com/muster-edge/muster/e2e/k3slab/supervisor"
)

// earlyServer serves the supervisor's paths, and 503 for all others, until the API server is up. A joining server needs
// the member list before either has an API.
type earlyServer struct {
	http *http.Server
	done sync.WaitGroup
}

func (s *server) serveEarly(listener *front.Listener) (*earlyServer, error) {
	dns, err := serviceIP(s.serviceCIDR, dnsService)
	if err != nil {
		return nil, err
	}
	s.supervisor = &supervisor.Server{
		Cluster:        s,
		TLSDir:         s.credentials.tls(),
		ServerCA:       s.credentials.serverCA,
		ClientCA:       s.credentials.clientCA,
		ServerPassword: s.credentials.own.Password,
		NodePassword:   s.credentials.agentPassword,
		Config: supervisor.Config{
			ClusterIPRange: s.clusterCIDR,
			ServiceIPRange: s.serviceCIDR,
			ClusterDNS:     s.options.Get("cluster-dns", dns),
			ClusterDomain:  s.options.Get("cluster-domain", "cluster.local"),
			FlannelBackend: s.options.Get("flannel-backend", "vxlan"),
			DisableCCM:     s.options.Is("disable-cloud-controller"),
		},
	}
	if dir := agent.AddonsDir(); dir != "" {
		s.supervisor.StaticDir = filepath.Join(dir, "static")
	}
	pair, err := tls.LoadX509KeyPair(pki.Pair(s.credentials.tls("serving-kube-apiserver")))
	if err != nil {
		return nil, fmt.Errorf("load the serving certificate: %w", err)
	}
	e := &earlyServer{http: &http.Server{
		Handler: s.supervisor.Wrap(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			supervisor.WriteStatus(w, http.StatusServiceUnavailable, "apiserver not ready")
		})),
		TLSConfig: &tls.Config{
			Certificates: []tls.Certificate{pair}, NextProtos: []string{"http/1.1"}, MinVersion: tls.VersionTLS12,
		},
		ReadHeaderTimeout: 10 * time.Second,
		ErrorLog:          slog.NewLogLogger(slog.Default().Handler(), slog.LevelDebug),
	}}
	e.done.Go(func() {
		if err := e.http.ServeTLS(listener.Early(), "", ""); !errors.Is(err, http.ErrServerClosed) {
			slog.Debug("the early server ended", "error", err)
		}
	})
	slog.Info("supervisor is listening", "address", listener.Addr().String())
	return e, nil
}

// close stops the early server and closes its connections.
func (e *earlyServer) close() {
	// Close fails only if the listener was closed elsewhere.
	_ = e.http.Close()
	e.done.Wait()
}
