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
	// Need is the right that it takes. It goes by route, never by method: some that only read give secrets away.
	Need roles.Right
	// Look says that it changes nothing, and that nobody can do anything with its answer that they could not do before.
	// The audit log has a look now and then, and each request of all other routes.
	Look bool
}

// Open tells whether others are answered than root on the machine itself.
func (r Route) Open() bool { return r.Need != onTheMachine }

// WorkerMayAnswer reports whether a worker may answer for the site while no master does. Any token holder can run a
// worker, so this is limited to status: requests that change nothing, and neither carry nor return a secret.
func (r Route) WorkerMayAnswer() bool { return r.Look && r.Need == roles.RightViewer }

const onTheMachine roles.Right = ""

// Declared endpoints write their routes here. The finder finds the route of a request as the agent does.
var (
	routes = map[string]Route{}
	finder = http.NewServeMux()
)

// Routes are those of all endpoints, by name: the method and the path.
func Routes() iter.Seq2[string, Route] { return maps.All(routes) }

// RouteOf returns which route answers a request, with its name; "" for none.
func RouteOf(r *http.Request) (name string, route Route) {
	_, name = finder.Handler(r)
	return name, routes[name]
}

// Needs says which right a request takes for whoever has yet to make it: path is what the URL has between host and
// question mark. Who may not ask is offered nothing.
func Needs(method, path string) (roles.Right, bool) {
	target, err := url.ParseRequestURI(path)
	if err != nil {
		return onTheMachine, false
	}
	_, route := RouteOf(&http.Request{Method: method, URL: target})
	return route.Need, route.Open()
}

// Caller is who asks, and what for.
type Caller struct {
	Me
	// Key is the ID of an operator's, "" for root.
	Key roles.NodeID
	// Target is what the request is about, if it names something: a node, an operator. Plans says that it only asks what
	// would happen. Both are set where the body is read, for the audit log, which sees no bodies.
	Target string
	Plans  bool
}

type callerKey struct{}

// WithCaller says who asks.
func WithCaller(ctx context.Context, c *Caller) context.Context {
	return context.WithValue(ctx, callerKey{}, c)
}

// CallerOf returns who asks. Nobody else than root opens the machine's own socket.
func CallerOf(ctx context.Context) *Caller {
	if c, said := ctx.Value(callerKey{}).(*Caller); said {
		return c
	}
	return &Caller{Me: Root}
}

// Root is whoever asks on the machine's own socket.
var Root = Me{Name: "root", Role: roles.RightAdmin}

// planned is a request that does nothing before somebody says yes.
type planned interface{ plans() bool }

func (r AbandonRequest) plans() bool       { return !r.Yes }
func (r ChangeRequest) plans() bool        { return !r.Yes }
func (r MergeRequest) plans() bool         { return !r.Yes }
func (r RecoveryRequest) plans() bool      { return !r.Yes }
func (r RestoreRequest) plans() bool       { return !r.Yes && !r.Cancel }
func (r Revocation) plans() bool           { return !r.Yes }
func (r ConfigurationRequest) plans() bool { return r.DryRun }

// What requests are about, for the audit log.
func (r ChangeRequest) target() string   { return words(string(r.Do), r.Node) }
func (r MergeRequest) target() string    { return r.Into }
func (r OperatorRequest) target() string { return words(r.Name, string(r.Role)) }
func (r RestoreRequest) target() string  { return r.Snapshot }
func (r Revocation) target() string      { return r.Node }

func (r ConfigurationRequest) target() string {
	if r.Here {
		return words(r.Do, "here")
	}
	return r.Do
}

func (r RolloutRequest) target() string {
	if r.Target != nil {
		return words(r.Do, cmp.Or(r.Target.Digest, r.Target.Source))
	}
	return words(r.Do, r.Node, r.Digest)
}

// words joins those that there are.
func words(all ...string) string {
	return strings.Join(slices.DeleteFunc(all, func(w string) bool { return w == "" }), " ")
}
