package ui

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/connlimit"
)

// maxConnections does for many browsers: each opens six.
const maxConnections = 128

// ClientFunc returns how a machine of a site is asked, by its ID. "" is any that answers for the site, and may be another one
// each time. The page closes the client after each question.
type ClientFunc func(ctx context.Context, id string) (*api.Client, error)

// Run serves the page until ctx ends. It tells out where the page is, and opens it in the browser if it is asked to.
func Run(ctx context.Context, site ClientFunc, browser bool, out io.Writer) error {
	s, err := Listen(site)
	if err != nil {
		return err
	}
	if _, err := fmt.Fprintf(out, "The site is at %s\nThis link lets one browser in, once. Ctrl-C ends the page.\n",
		s.URL()); err != nil {
		return errors.Join(err, s.listener.Close())
	}
	if browser {
		openBrowser(s.URL())
	}
	return s.Serve(ctx)
}

// Server is the page of one site.
type Server struct {
	newClient ClientFunc
	listener  net.Listener
	auth      *authenticator
	site      *cachedQuery[siteState]
	audit     *cachedQuery[[]api.AuditEntry]

	queries sync.WaitGroup
	ctx     context.Context // of the server: no question outlives it
	cancel  context.CancelFunc

	mu          sync.Mutex
	details     map[string]*cachedQuery[nodeDetails] // by ID
	notices     []notice
	drafts      []draft
	fetchNotice notice // says that a master fetches an image, or why it could not
}

// Listen takes a free port of the loopback. [Server.Serve] answers there.
func Listen(site ClientFunc) (*Server, error) {
	listener, err := connlimit.New(maxConnections, nil).Listen(context.Background(), "tcp", "127.0.0.1:0")
	if err != nil {
		return nil, fmt.Errorf("listen for the browser: %w", err)
	}
	s := &Server{
		newClient: site, listener: listener, auth: newAuthenticator(listener.Addr().String()),
		details: map[string]*cachedQuery[nodeDetails]{},
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.site = &cachedQuery[siteState]{fetch: s.fetchSite}
	s.audit = &cachedQuery[[]api.AuditEntry]{fetch: s.fetchAudit}
	return s, nil
}

// URL is where the page is. It lets one browser in.
func (s *Server) URL() string { return s.auth.loginURL() }

// Serve answers until ctx ends.
func (s *Server) Serve(ctx context.Context) error {
	server := connlimit.NewHTTPServer(s.auth.middleware(s.routes()), nil)
	stop := context.AfterFunc(ctx, func() {
		s.cancel()
		_ = server.Close() // the browser asks again in two seconds, and then nobody is there: nothing is worth a wait
	})
	defer stop()
	err := server.Serve(s.listener)
	s.cancel()
	s.queries.Wait()
	if ctx.Err() != nil {
		return nil
	}
	return fmt.Errorf("serve the page: %w", err)
}
