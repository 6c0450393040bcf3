package access

import (
	"fmt"
	"net/http"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/roles"
)

// Guard lets operators ask what their role allows them.
type Guard struct {
	// Operator returns who has a key, by what this node knows now; false for nobody.
	Operator func(roles.NodeID) (roles.Operator, bool)
	Routes   http.Handler // the agent's
	Log      *Log
}

// ServeHTTP answers, or says what it takes. The request's RemoteAddr is the ID of the key that asks.
func (g *Guard) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	operator, known := g.Operator(roles.NodeID(r.RemoteAddr))
	caller := &api.Caller{Me: api.Me{Name: operator.Name, Role: operator.Right}, Key: roles.NodeID(r.RemoteAddr)}
	answer := &answer{ResponseWriter: w}
	switch name, route := api.RouteOf(r); {
	case !known:
		answer.refuse("this site does not know your key any more: on a master, `muster operator add` lets it in")
	case name == "":
		api.Answer(answer, nil, api.Misused(fmt.Errorf("this machine does not know %s %.256s", r.Method, r.URL.Path)))
	case !route.Open():
		answer.refuse(fmt.Sprintf("%s takes root on the machine itself, and %s is %s",
			name, operator.Name, operator.Right))
	case !operator.Right.Includes(route.Need):
		answer.refuse(fmt.Sprintf("%s takes the role %s, and %s is %s", name, route.Need, operator.Name, operator.Right))
	case !route.Look && !g.Log.hasRoom(r.RemoteAddr):
		answer.refuse(fmt.Sprintf("the audit log of this machine takes no more changes today, and %s made many: "+
			"ask another machine, or root on this one", operator.Name))
	default:
		g.Routes.ServeHTTP(answer, r.WithContext(api.WithCaller(r.Context(), caller)))
	}
	g.Log.note(r, caller, r.RemoteAddr, answer.outcome())
}

// answer knows how a request ended.
type answer struct {
	http.ResponseWriter
	status int
}

func (a *answer) refuse(why string) { api.Answer(a, nil, fmt.Errorf("%w: %s", api.ErrRefused, why)) }

func (a *answer) WriteHeader(status int) {
	a.status = status
	a.ResponseWriter.WriteHeader(status)
}

// Unwrap is for [http.ResponseController].
func (a *answer) Unwrap() http.ResponseWriter { return a.ResponseWriter }

// outcome is in the words of [api.AuditEntry].
func (a *answer) outcome() string {
	switch a.status {
	case 0, http.StatusOK:
		return done
	case http.StatusForbidden:
		return refused
	case http.StatusBadRequest:
		return misused
	}
	return "failed"
}

const (
	done    = "done"
	refused = "refused"
	misused = "misused"
)
