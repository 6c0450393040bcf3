package webui

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/connlimit"
)

// maxConnections is enough for many browsers, which open six connections each.
const maxConnections = 128

// ClientFunc returns a client for the machine with the given ID. An empty ID selects any node that can serve the site,
// possibly a different one each time. The UI closes the client after each query.
type ClientFunc func(ctx context.Context, id string) (*api.Client, error)

// Run serves the UI until ctx is done. It prints the URL to out, and opens it if browser is true.
func Run(ctx context.Context, site ClientFunc, browser bool, out io.Writer) error {
	s, err := Listen(site)
	if err != nil {
		return err
	}
	return s.Run(ctx, browser, out)
}

// Run is like [Server.Serve], but first prints the URL to out, and opens it if browser is true.
func (s *Server) Run(ctx context.Context, browser bool, out io.Writer) error {
	if _, err := fmt.Fprintf(out, "Web UI: %s\nThe link works once, in one browser. Press Ctrl-C to stop.\n",
		s.URL()); err != nil {
		return errors.Join(err, s.listener.Close())
	}
	if browser {
		openBrowser(s.URL())
	}
	return s.Serve(ctx)
}

// Server serves the UI for one site.
type Server struct {
	newClient ClientFunc
	listener  net.Listener
	auth      *authenticator
	handler   http.Handler
	root      string // the path prefix of all pages
	site      *cachedQuery[siteState]
	audit     *cachedQuery[[]api.AuditEntry]

	// siteName and fleetRoot are set if the site was opened from the fleet page.
	siteName, fleetRoot string

	queries sync.WaitGroup
	ctx     context.Context // bounds the lifetime of all queries
	cancel  context.CancelFunc

	mu          sync.Mutex
	details     map[string]*cachedQuery[nodeDetails] // by node ID
	notices     []notice
	fetchNotice notice // status or error of a master's image fetch
}

// Listen returns a Server that listens on a free loopback port. Call [Server.Serve] to handle requests.
func Listen(site ClientFunc) (*Server, error) {
	listener, err := connlimit.New(maxConnections, nil).Listen(context.Background(), "tcp", "127.0.0.1:0")
	if err != nil {
		return nil, fmt.Errorf("listen for the web UI: %w", err)
	}
	auth := newAuthenticator(listener.Addr().String())
	s := newServer(context.Background(), site, auth.root)
	s.listener, s.auth, s.handler = listener, auth, s.routes()
	return s, nil
}

func newServer(ctx context.Context, site ClientFunc, root string) *Server {
	s := &Server{newClient: site, root: root, details: map[string]*cachedQuery[nodeDetails]{}}
	s.ctx, s.cancel = context.WithCancel(ctx)
	s.site = &cachedQuery[siteState]{fetch: s.fetchSite}
	s.audit = &cachedQuery[[]api.AuditEntry]{fetch: s.fetchAudit}
	return s
}

// URL returns the single-use login URL.
func (s *Server) URL() string { return s.auth.loginURL() }

// Serve handles requests until ctx is done.
func (s *Server) Serve(ctx context.Context) error {
	server := connlimit.NewHTTPServer(s.auth.middleware(s.handler), nil)
	stop := context.AfterFunc(ctx, func() {
		s.cancel()
		_ = server.Close() // no graceful shutdown: the next poll, in two seconds, fails anyway
	})
	defer stop()
	err := server.Serve(s.listener)
	s.cancel()
	s.queries.Wait()
	if ctx.Err() != nil {
		return nil
	}
	return fmt.Errorf("serve the web UI: %w", err)
}
