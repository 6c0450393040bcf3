package access

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
)

// lines returns the log's entries without their times.
func (l *AuditLog) lines(t *testing.T) (all []string) {
	entries, err := l.Entries()
	require.NoError(t, err)
	for _, e := range entries {
		all = append(all, strings.Join(strings.Fields(strings.Join(
			[]string{e.User, string(e.Role), e.Peer, e.Route, e.Target, e.Outcome}, " ")), " "))
	}
	return all
}

func TestAuditLog_RecordsRequestsAndDeduplicatesReads(t *testing.T) {
	a := newAuthorizer(t)
	a.request("viola", http.MethodGet, "/v1/status")
	a.request("viola", http.MethodGet, "/v1/status")
	a.request("viola", http.MethodGet, "/v1/token")
	a.request("viola", http.MethodPost, "/v1/kubernetes/certificate")
	a.request("viola", http.MethodPost, "/v1/kubernetes/certificate")
	a.request("stranger", http.MethodGet, "/v1/status")
	a.request("anna", http.MethodDelete, "/v1/users/viola")
	a.request("anna", http.MethodDelete, "/v1/users/viola")
	a.request("anna", http.MethodGet, "/v9/new?token=secret")
	require.Equal(t, []string{
		"viola viewer viola GET /v1/status done",
		"viola viewer viola GET /v1/token refused",
		"viola viewer viola POST /v1/kubernetes/certificate done",
		"viola viewer viola POST /v1/kubernetes/certificate done",
		"stranger GET /v1/status refused",
		"anna admin anna DELETE /v1/users/{id} viola done",
		"anna admin anna DELETE /v1/users/{id} viola done",
		"anna admin anna GET /v9/new usage-error",
	}, a.Log.lines(t), "identical reads are logged once an hour, and changes always")
	info, err := os.Stat(a.Log.dir)
	require.NoError(t, err)
	require.Equal(t, os.FileMode(0o700), info.Mode().Perm())
}

func TestAuditLog_MarksDryRuns(t *testing.T) {
	a := newAuthorizer(t)
	a.Routes = api.Handle(api.Revoke, func(context.Context, api.RevokeRequest) (api.RevokeResult, error) {
		return api.RevokeResult{}, nil
	})
	for _, body := range []string{`{"confirm":false}`, `{"confirm":true}`} {
		r := httptest.NewRequest(http.MethodPost, "/v1/revoke", strings.NewReader(body))
		r.RemoteAddr = "anna"
		a.ServeHTTP(httptest.NewRecorder(), r)
	}
	all, err := a.Log.Entries()
	require.NoError(t, err)
	require.Len(t, all, 2)
	require.Equal(t, []bool{true, false}, []bool{all[0].DryRun, all[1].DryRun})
}

func TestAuditLog_RecordsOnlyChangesByRoot(t *testing.T) {
	l := NewAuditLog(t.TempDir(), slog.New(slog.DiscardHandler))
	routes := l.WrapLocal(api.Handle(api.Revoke, func(context.Context, api.RevokeRequest) (api.RevokeResult, error) {
		return api.RevokeResult{}, fmt.Errorf("%w: it is the last master", api.ErrRefused)
	}))
	for _, yes := range []string{"false", "true"} {
		body := strings.NewReader(`{"node":"kiosk-7","reason":"a secret of ours","confirm":` + yes + `}`)
		routes.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/v1/revoke?plan", body))
	}
	routes.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "/v1/status", nil))
	require.Equal(t, []string{"root admin POST /v1/revoke kiosk-7 refused"}, l.lines(t))
}

// An attacker exhausts the budget for reads, and then calls every audited route.
func TestAuditLog_ReadsCannotCrowdOutChanges(t *testing.T) {
	a := newAuthorizer(t)
	for i := range maxReadBytes / 100 {
		a.request("anna", http.MethodGet, fmt.Sprintf("/%d/%s", i, strings.Repeat("x", 100)))
	}
	changes := map[string]int{}
	for name, route := range api.Routes() {
		method, path, _ := strings.Cut(regexp.MustCompile(`{\w+}`).ReplaceAllString(name, "x"), " ")
		if !route.AllowsRemote() {
			continue
		}
		if route.ReadOnly {
			require.Equal(t, http.MethodGet, method, "%s: only GET routes may be read-only", name)
			continue
		}
		for range 2 {
			require.Equal(t, http.StatusOK, a.request("anna", method, path).Code)
			changes[name]++
		}
	}
	require.Greater(t, len(changes), 10)
	all, err := a.Log.Entries()
	require.NoError(t, err)
	logged := map[string]int{}
	for _, e := range all {
		if changes[e.Route] > 0 {
			logged[e.Route]++
		}
	}
	require.Equal(t, changes, logged)
}

// An attacker with one key writes as much as possible on every retained day.
func TestAuditLog_OneUserCannotPushEntriesOutOfView(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newAuthorizer(t)
		a.request("anna", http.MethodPost, "/v1/kubernetes/certificate")
		line := fmt.Appendf(nil, `{"user":"olaf","target":"%s"}`+"\n", strings.Repeat("x", maxLineLength))
		for range retentionDays - 1 {
			time.Sleep(24 * time.Hour)
			file := filepath.Join(a.Log.dir, time.Now().UTC().Format(time.DateOnly)+fileSuffix)
			require.NoError(t, os.WriteFile(file, bytes.Repeat(line, (maxBytesPerUser+maxReadBytes)/len(line)), 0o600))
		}
		all, err := a.Log.Entries()
		require.NoError(t, err)
		require.Equal(t, "POST /v1/kubernetes/certificate", all[0].Route)
	})
}

func TestAuditLog_IsBoundedAndKeepsChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := NewAuditLog(t.TempDir(), slog.New(slog.DiscardHandler))
		for i := range 3000 { // a user without permissions tries to fill the log
			require.NoError(t, l.write(api.AuditEntry{User: "viola", Target: fmt.Sprint(i), Outcome: outcomeRefused}, true))
		}
		require.NoError(t, l.write(api.AuditEntry{User: "anna", Outcome: outcomeDone}, false))
		lines := l.lines(t)
		require.Less(t, len(lines), 3000)
		require.Equal(t, "anna done", lines[len(lines)-1])
		files, err := l.files()
		require.NoError(t, err)
		info, err := os.Stat(files[0])
		require.NoError(t, err)
		require.LessOrEqual(t, info.Size(), int64(maxReadBytes+maxLineLength))

		// A day later, after a restart, and after a power cut that truncated the last line.
		require.NoError(t, os.WriteFile(files[0], []byte(`{"user":"anna","outcome":"done"}`+"\n"+`{"user":"an`), 0o600))
		l = NewAuditLog(l.dir, l.log)
		for range 40 {
			time.Sleep(24 * time.Hour)
			require.NoError(t, l.write(api.AuditEntry{User: "olaf", Outcome: outcomeDone}, true))
		}
		files, err = l.files()
		require.NoError(t, err)
		require.Len(t, files, retentionDays)
		require.Equal(t, "2000-02-10.jsonl", filepath.Base(files[len(files)-1]))
		require.Len(t, l.lines(t), retentionDays)
	})
}

func TestAuthorizer_RefusesChangesBeyondAuditQuota(t *testing.T) {
	a := newAuthorizer(t)
	count := 0
	for ; a.request("olaf", http.MethodPost, "/v1/reboot").Code == http.StatusOK; count++ {
		require.Less(t, count, 10_000)
	}
	require.Greater(t, count, 1000, "a script may set DNS names for a thousand nodes")
	a.Log = NewAuditLog(a.Log.dir, a.Log.log) // the agent restarts
	w := a.request("olaf", http.MethodPost, "/v1/reboot")
	require.Equal(t, http.StatusForbidden, w.Code)
	require.Contains(t, w.Body.String(), "no space left today")
	require.Equal(t, http.StatusOK, a.request("olaf", http.MethodGet, "/v1/status").Code, "reads are still allowed")
	require.Equal(t, http.StatusOK, a.request("anna", http.MethodDelete, "/v1/users/olaf").Code)
	lines := a.Log.lines(t)
	require.Equal(t, []string{
		"olaf operator olaf POST /v1/reboot refused",
		"olaf operator olaf GET /v1/status done",
		"anna admin anna DELETE /v1/users/{id} olaf done",
	}, lines[len(lines)-3:])
}
