package api

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

func TestRequiredLevel_MatchesTheAgentsRoute(t *testing.T) {
	for path, want := range map[string]roles.AccessLevel{
		"GET /v1/status":                    roles.LevelViewer,
		"GET /v1/token":                     roles.LevelAdmin,
		"PUT /v1/dns/www.example":           roles.LevelOperator,
		"DELETE /v1/snapshots/x":            roles.LevelAdmin,
		"DELETE /v1/snapshots/..%2Fdns%2Fx": roles.LevelAdmin, // one path element, not a traversal to a less privileged route
		"DELETE /v1/dns/..%2Fsnapshots%2Fx": roles.LevelOperator,
		"POST /v1/snapshots/export":         roles.LevelAdmin,
		"POST /v1/snapshots/import":         roles.LevelAdmin,
		"POST /v1/site/abandon":             "",
		"POST /v1/ledger/recover":           "",
		"DELETE /v1/status":                 "",
		"GET /v1/status/":                   "",
		"GET /v1/dns/a/b":                   "",
		"GET /":                             "",
		"GET //v1/nothing":                  "",
		"GET ":                              "",
		"CONNECT /v1/status":                "",
	} {
		method, path, _ := strings.Cut(path, " ")
		level, open := RequiredLevel(method, path)
		require.Equal(t, want, level, "%s %s", method, path)
		require.Equal(t, want != "", open)
	}
}

func TestHandle_RecordsAuditTarget(t *testing.T) {
	target, err := json.Marshal(rollout.Image{Digest: "sha256:1"})
	require.NoError(t, err)
	for body, c := range map[string]struct {
		read func(*testing.T, *Caller, string)
		want string
	}{
		`{"action":"remove","node":"kiosk-7","confirm":true}`: {decodeRequest[ChangeRequest], "remove kiosk-7"},
		`{"node":"kiosk-7","reason":"s","confirm":true}`:      {decodeRequest[RevokeRequest], "kiosk-7"},
		`{"into":"5a17e","confirm":true}`:                     {decodeRequest[MergeRequest], "5a17e"},
		`{"action":"pause"}`:                                  {decodeRequest[RolloutRequest], "pause"},
		`{"action":"start","target":` + string(target) + `}`:  {decodeRequest[RolloutRequest], "start sha256:1"},
		`{"snapshot":"20261221-031500","confirm":true}`:       {decodeRequest[RestoreRequest], "20261221-031500"},
		`{"id":"x","name":"anna","role":"admin"}`:             {decodeRequest[UserRequest], "anna admin"},
		`{"source":"k3s","cursor":"c"}`:                       {decodeRequest[JournalRequest], "k3s"},
		`{"confirm":true}`:                                    {decodeRequest[RecoveryRequest], ""},
	} {
		var caller Caller
		c.read(t, &caller, body)
		require.Equal(t, c.want, caller.Target)
	}
	require.Equal(t, Root, CallerOf(t.Context()).Me)
}

func decodeRequest[T any](t *testing.T, c *Caller, body string) {
	r := httptest.NewRequest(http.MethodPost, "/", strings.NewReader(body))
	w := httptest.NewRecorder()
	Handle(Endpoint[T, Empty]{}, func(context.Context, T) (Empty, error) { return nil, nil }).
		ServeHTTP(w, r.WithContext(WithCaller(t.Context(), c)))
	require.Equal(t, "{}\n", w.Body.String())
}

func TestRemoteClient_NamesSiteInErrors(t *testing.T) {
	gone := &ExitError{Code: ExitRefused, Err: errors.New("it does not know this key")}
	c := NewRemoteClient(func(context.Context) (net.Conn, error) { return nil, gone }, "site berlin")
	_, err := Call(t.Context(), c, GetStatus, nil)
	requireExit(t, ExitRefused, err)
	require.EqualError(t, err, "site berlin: it does not know this key")
}

var testSite = Site{
	Version: SiteVersion, ID: "5a17e", Name: "berlin", Members: []SiteMember{
		{ID: "12D3KooWGzh1c4XDGNWQ1QC8NRMQHQk7tHkPhjYNDsqYtfKZ9zpq", Hostname: "kiosk-1", Master: true, Addresses: []string{"192.0.2.1:4847"}},
	},
}

func TestParseSite_RoundTripsAndRejectsInvalidFiles(t *testing.T) {
	var text strings.Builder
	require.NoError(t, WriteJSON(&text, testSite))
	golden(t, "site.json", text.String())
	read, err := ParseSite([]byte(text.String()))
	require.NoError(t, err)
	require.Equal(t, testSite, read)
	powerShell, _, err := transform.Bytes(unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder(), []byte(text.String()))
	require.NoError(t, err)
	for _, text := range []string{string(powerShell), "\ufeff" + text.String()} {
		read, err := ParseSite([]byte(text))
		require.NoError(t, err)
		require.Equal(t, testSite, read)
	}

	mailed, err := ParseSite([]byte(`{"version":1,"id":"a","name":"b","members":[{"id":"x","hostname":"n1\u001b[2J"}]}`))
	require.NoError(t, err)
	require.Equal(t, "n1[2J", mailed.Members[0].Hostname, "errors name the machines")

	for broken, reason := range map[string]string{
		``: "unexpected end", `[]`: "cannot unmarshal", `{}`: "version 0", `{"version":2}`: "version 2",
		`{"version":1,"id":"a","name":"b"}`:                                "the site ID or the list of nodes is missing",
		`{"version":1,"id":"a","name":"../b","members":[{"id":"x"}]}`:      "invalid site name",
		`{"version":1,"x":"` + strings.Repeat("x", MaxSiteFileSize) + `"}`: "larger than",
	} {
		_, err := ParseSite([]byte(broken))
		require.ErrorContains(t, err, reason)
	}
}

func FuzzParseSite(f *testing.F) {
	f.Add([]byte(`{"version":1,"id":"a","name":"b","members":[{"id":"x","addresses":["192.0.2.1:4847"]}]}`))
	f.Add([]byte(`{"version":1,"newer":{},"members":null}`))
	f.Fuzz(func(t *testing.T, text []byte) {
		s, err := ParseSite(text)
		if err != nil {
			return
		}
		var again strings.Builder
		require.NoError(t, WriteJSON(&again, s))
		if again.Len() > MaxSiteFileSize { // indentation made it too large
			return
		}
		same, err := ParseSite([]byte(again.String()))
		require.NoError(t, err)
		require.Equal(t, s, same)
	})
}
