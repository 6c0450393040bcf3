package access

import (
	"encoding/json"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/roles"
)

type fakeUsers map[roles.NodeID]roles.User

func (u fakeUsers) LookupUser(id roles.NodeID) (roles.User, bool) {
	user, known := u[id]
	return user, known
}

// testUsers has one user for each access level. Their IDs are their names.
var testUsers = fakeUsers{
	"viola": {Name: "viola", Level: roles.LevelViewer},
	"olaf":  {Name: "olaf", Level: roles.LevelOperator},
	"anna":  {Name: "anna", Level: roles.LevelAdmin},
	"odd":   {Name: "odd", Level: "root"}, // a level of a newer version
}

// newAuthorizer returns an Authorizer whose routes respond with 200 and the caller.
func newAuthorizer(t *testing.T) *Authorizer {
	return &Authorizer{
		Users: testUsers,
		Routes: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			api.WriteResponse(w, api.CallerOf(r.Context()).Me, nil)
		}),
		Log: NewAuditLog(filepath.Join(t.TempDir(), "audit"), slog.New(slog.DiscardHandler)),
	}
}

func (a *Authorizer) request(caller, method, path string) *httptest.ResponseRecorder {
	r := httptest.NewRequest(method, path, nil)
	r.RemoteAddr = caller
	w := httptest.NewRecorder()
	a.ServeHTTP(w, r)
	return w
}

// The table repeats every route under its minimum access level, so that a change of level must be deliberate.
func TestAuthorizer_EnforcesLevelOfEveryRoute(t *testing.T) {
	least := map[string]string{
		"viola": `GET /v1/me, GET /v1/site, GET /v1/status, GET /v1/nodes, GET /v1/events, GET /v1/ledger, GET /v1/ledger/recovery, GET /v1/policy,
			GET /v1/dns, GET /v1/rollout, GET /v1/snapshots, GET /v1/restore, GET /v1/users, GET /v1/stats, GET /metrics,
			GET /v1/configuration, GET /v1/summary,
			POST /v1/kubernetes/certificate, GET /v1/rescue`,
		"olaf": `GET /v1/journal, GET /v1/log, GET /v1/tpm/event-log,
			PUT /v1/dns/{name}, DELETE /v1/dns/{name}, POST /v1/change, POST /v1/reboot, POST /v1/rollout,
			POST /v1/snapshots, POST /v1/out-of-service`,
		"anna": `GET /v1/token, POST /v1/token, POST /v1/token/rotations/{name}, POST /v1/revoke, POST /v1/site/merge, POST /v1/shutdown,
			POST /v1/restore, GET /v1/snapshots/key, GET /v1/recovery-key/{node}, DELETE /v1/snapshots/{name}, POST /v1/users, DELETE /v1/users/{id}, GET /v1/audit,
			PUT /v1/fleet, GET /v1/configuration/text, POST /v1/configuration, POST /v1/approvals, POST /v1/ledger/confirmation,
			GET /v1/ssh/host-keys, POST /v1/images, GET /v1/steps/output,
			POST /v1/snapshots/export, POST /v1/snapshots/import`,
		"nobody": `GET /v1/kubeconfig, POST /v1/ledger/recover, POST /v1/ledger/follow, POST /v1/site/abandon`,
	}
	rank := []string{"stranger", "odd", "viola", "olaf", "anna", "nobody"}
	a := newAuthorizer(t)
	listed := map[string]bool{}
	for caller, routes := range least {
		for route := range strings.SplitSeq(routes, ",") {
			route = strings.TrimSpace(route)
			listed[route] = true
			method, path, _ := strings.Cut(regexp.MustCompile(`{\w+}`).ReplaceAllString(route, "x"), " ")
			served := false
			for _, level := range rank[:len(rank)-1] {
				served = served || level == caller
				w := a.request(level, method, path)
				if served {
					require.Equal(t, http.StatusOK, w.Code, "%s requests %s", level, route)
					require.Contains(t, w.Body.String(), level, "the handler receives the caller")
					continue
				}
				require.Equal(t, http.StatusForbidden, w.Code, "%s requests %s", level, route)
				var data api.ErrorResponse
				require.NoError(t, json.Unmarshal(w.Body.Bytes(), &data))
				require.Equal(t, api.ExitRefused, data.Exit)
				if level != "stranger" {
					require.Contains(t, data.Error, "; "+level+" ")
					require.Contains(t, data.Error, "the role "+string(testUsers[roles.NodeID(level)].Level))
					require.Regexp(t, `requires (root|the role (viewer|operator|admin))`, data.Error)
				}
			}
		}
	}

	for route := range api.Routes() {
		require.True(t, listed[route], "%s: add the route's required level to this test", route)
	}
}

func TestAuthorizer_RejectsUnknownRoutes(t *testing.T) {
	a := newAuthorizer(t)
	for _, path := range []string{"/", "/v2/status", "/debug/pprof/", "/v1/dns/a/b"} {
		require.Equal(t, http.StatusBadRequest, a.request("anna", http.MethodGet, path).Code, path)
	}
	// One path element, not a traversal from an admin route to an operator route.
	require.Equal(t, http.StatusForbidden, a.request("olaf", http.MethodDelete, "/v1/snapshots/..%2Fdns%2Fx").Code)
}
