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

// Protocol is what carries this API to operators, one connection in each stream (docs/PROTOCOL.md §24).
const Protocol = "/muster/api/1"

// Route is what is decided about a route of the API.
type Route struct {
	// Level is the right that it takes. It goes by route, never by method: some that only read give secrets away.
	Level roles.AccessLevel
	// ReadOnly says that it changes nothing, and that nobody can do anything with its answer that they could not do before.
	// The audit log has a look now and then, and each request of all other routes.
	ReadOnly bool
}

// AllowsRemote tells whether others are answered than root on the machine itself.
func (r Route) AllowsRemote() bool { return r.Level != localOnly }

// WorkerCanServe reports whether a worker may answer for the site while no master does. Any token holder can run a
// worker, so this is limited to status: requests that change nothing, and neither carry nor return a secret.
func (r Route) WorkerCanServe() bool { return r.ReadOnly && r.Level == roles.LevelViewer }

const localOnly roles.AccessLevel = ""

// Declared endpoints write their routes here. The finder finds the route of a request as the agent does.
var (
	routes   = map[string]Route{}
	routeMux = http.NewServeMux()
)

// Routes are those of all endpoints, by name: the method and the path.
func Routes() iter.Seq2[string, Route] { return maps.All(routes) }

// RouteOf returns which route answers a request, with its name; "" for none.
func RouteOf(r *http.Request) (name string, route Route) {
	_, name = routeMux.Handler(r)
	return name, routes[name]
}

// RequiredLevel says which right a request takes for whoever has yet to make it: path is what the URL has between host and
// question mark. Who may not ask is offered nothing.
func RequiredLevel(method, path string) (roles.AccessLevel, bool) {
	target, err := url.ParseRequestURI(path)
	if err != nil {
		return localOnly, false
	}
	_, route := RouteOf(&http.Request{Method: method, URL: target})
	return route.Level, route.AllowsRemote()
}

// Caller is who asks, and what for.
type Caller struct {
	Me
	// Key is the ID of an operator's, "" for root.
	Key roles.NodeID
	// Target is what the request is about, if it names something: a node, an operator. Plans says that it only asks what
	// would happen. Both are set where the body is read, for the audit log, which sees no bodies.
	Target string
	DryRun bool
}

type callerKey struct{}

// WithCaller says who asks.
func WithCaller(ctx context.Context, c *Caller) context.Context {
	return context.WithValue(ctx, callerKey{}, c)
}

// CallerOf returns who asks. Nobody else than root opens the machine's own socket.
func CallerOf(ctx context.Context) *Caller {
	if c, ok := ctx.Value(callerKey{}).(*Caller); ok {
		return c
	}
	return &Caller{Me: Root}
}

// Root is whoever asks on the machine's own socket.
var Root = Me{Name: "root", Role: roles.LevelAdmin}

// dryRunner is a request that does nothing before somebody says yes.
type dryRunner interface{ isDryRun() bool }

func (r AbandonRequest) isDryRun() bool       { return !r.Confirm }
func (r ChangeRequest) isDryRun() bool        { return !r.Confirm }
func (r MergeRequest) isDryRun() bool         { return !r.Confirm }
func (r RecoveryRequest) isDryRun() bool      { return !r.Confirm }
func (r RestoreRequest) isDryRun() bool       { return !r.Confirm && !r.Cancel }
func (r RevokeRequest) isDryRun() bool        { return !r.Confirm }
func (r ConfigurationRequest) isDryRun() bool { return r.DryRun }

// What requests are about, for the audit log.
func (r ChangeRequest) auditTarget() string  { return joinNonEmpty(string(r.Action), r.Node) }
func (r MergeRequest) auditTarget() string   { return r.Into }
func (r UserRequest) auditTarget() string    { return joinNonEmpty(r.Name, string(r.Role)) }
func (r RestoreRequest) auditTarget() string { return r.Snapshot }
func (r RevokeRequest) auditTarget() string  { return r.Node }

func (r ConfigurationRequest) auditTarget() string {
	if r.Local {
		return joinNonEmpty(r.Action, "here")
	}
	return r.Action
}

func (r RolloutRequest) auditTarget() string {
	if r.Target != nil {
		return joinNonEmpty(r.Action, cmp.Or(r.Target.Digest, r.Target.Source))
	}
	return joinNonEmpty(r.Action, r.Node, r.Digest)
}

// joinNonEmpty joins those that there are.
func joinNonEmpty(all ...string) string {
	return strings.Join(slices.DeleteFunc(all, func(w string) bool { return w == "" }), " ")
}
