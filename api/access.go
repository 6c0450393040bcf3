package api

import (
	"cmp"
	"context"
	"iter"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/muster-edge/muster/roles"
)

// Protocol carries this API to remote users, one HTTP connection per stream (docs/reference/protocol.md §24).
const Protocol = "/muster/api/1"

// Route is the access policy of an API route.
type Route struct {
	// Level is the required access level. It is set per route, not per HTTP method, because some reads return secrets.
	Level roles.AccessLevel
	// ReadOnly means that the route changes nothing and that its response grants no new access. The audit log samples
	// requests to such routes, and records every request to other routes.
	ReadOnly bool
}

// AllowsRemote reports whether the route is open to callers other than local root.
func (r Route) AllowsRemote() bool { return r.Level != localOnly }

// WorkerCanServe reports whether a worker may serve the route when no master is available. A worker may be stolen,
// so this is limited to status requests, which change nothing and neither carry nor return a secret.
func (r Route) WorkerCanServe() bool { return r.ReadOnly && r.Level == roles.LevelViewer }

const localOnly roles.AccessLevel = ""

// Each endpoint declaration registers its route here. routeMux matches requests the same way as the agent's mux.
var (
	routes   = map[string]Route{}
	routeMux = http.NewServeMux()
)

// Routes returns the routes of all endpoints, keyed by name (method and path).
func Routes() iter.Seq2[string, Route] { return maps.All(routes) }

// RouteOf returns the route that matches a request, and its name. The name is empty if no route matches.
func RouteOf(r *http.Request) (name string, route Route) {
	_, name = routeMux.Handler(r)
	return name, routes[name]
}

// RequiredLevel returns the access level that a request would require, and whether remote users may make it, so that a
// client can hide forbidden actions. path is the URL's path, without the query.
func RequiredLevel(method, path string) (roles.AccessLevel, bool) {
	target, err := url.ParseRequestURI(path)
	if err != nil {
		return localOnly, false
	}
	_, route := RouteOf(&http.Request{Method: method, URL: target})
	return route.Level, route.AllowsRemote()
}

// Caller identifies the sender of a request and the request's target.
type Caller struct {
	Me
	// Key is the ID of the user's key. It is empty for root.
	Key roles.NodeID
	// Target is the object that the request names, such as a node or a user. DryRun marks a request that only asks for
	// a plan. Both are set when the body is decoded, because the audit log does not see bodies.
	Target string
	DryRun bool
}

type callerKey struct{}

// WithCaller returns a context that carries the caller.
func WithCaller(ctx context.Context, c *Caller) context.Context {
	return context.WithValue(ctx, callerKey{}, c)
}

// CallerOf returns the context's caller. It defaults to root, because only root can open the local socket.
func CallerOf(ctx context.Context) *Caller {
	if c, ok := ctx.Value(callerKey{}).(*Caller); ok {
		return c
	}
	return &Caller{Me: Root}
}

// Root is the caller on the local socket.
var Root = Me{Name: "root", Role: roles.LevelAdmin}

// dryRunner is a request that can ask for a plan without applying it.
type dryRunner interface{ isDryRun() bool }

func (r AbandonRequest) isDryRun() bool       { return !r.Confirm }
func (r ChangeRequest) isDryRun() bool        { return !r.Confirm }
func (r MergeRequest) isDryRun() bool         { return !r.Confirm }
func (r RecoveryRequest) isDryRun() bool      { return !r.Confirm }
func (r RestoreRequest) isDryRun() bool       { return !r.Confirm && !r.Cancel }
func (r ShutdownRequest) isDryRun() bool      { return !r.Confirm }
func (r RevokeRequest) isDryRun() bool        { return !r.Confirm }
func (r ConfigurationRequest) isDryRun() bool { return r.DryRun }

// Request targets for the audit log.
func (r JournalRequest) auditTarget() string { return string(r.Source) }
func (r MergeRequest) auditTarget() string   { return r.Into }
func (r UserRequest) auditTarget() string    { return joinNonEmpty(r.Name, string(r.Role)) }
func (r RestoreRequest) auditTarget() string { return r.Snapshot }
func (r RevokeRequest) auditTarget() string  { return r.Node }

func (r ChangeRequest) auditTarget() string {
	return joinNonEmpty(string(r.Action), r.Node, strings.Join(r.LoseVolumes, ","))
}

func (r ConfigurationRequest) auditTarget() string { return r.Action }

func (r ShutdownRequest) auditTarget() string {
	if r.Site {
		return "site"
	}
	return "node"
}

func (r RolloutRequest) auditTarget() string {
	if r.Target != nil {
		return joinNonEmpty(r.Action, cmp.Or(r.Target.Digest, r.Target.Source))
	}
	return joinNonEmpty(r.Action, r.Node, r.Digest)
}

// joinNonEmpty joins the non-empty strings with spaces.
func joinNonEmpty(all ...string) string {
	return strings.Join(slices.DeleteFunc(all, func(w string) bool { return w == "" }), " ")
}
