package ui

import (
	"context"
	"net/http"
	"net/http/cookiejar"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/client/ui/uitest"
)

func TestUIAuth_RejectsCrossOriginAndUnauthenticatedRequests(t *testing.T) {
	machine := uitest.Healthy().Start(t)
	mine, other := open(t, machine), open(t, machine)
	header := func(name, value string) func(*http.Request) {
		return func(r *http.Request) { r.Header.Set(name, value) }
	}
	cookie := func(name, value string) func(*http.Request) {
		return func(r *http.Request) {
			r.Header.Del("Cookie")
			r.AddCookie(&http.Cookie{Name: name, Value: value})
		}
	}
	host := func(name string) func(*http.Request) { return func(r *http.Request) { r.Host = name } }
	const look, change = http.MethodGet, http.MethodPost
	for _, c := range []struct {
		who    string
		method string
		as     func(*http.Request)
		status int
	}{
		{"the page", look, header("Accept", "text/html"), http.StatusOK},
		{"a form of the page", change, header("Origin", "http://"+mine.server.auth.host), http.StatusSeeOther},
		{"a page of another origin", change, header("Origin", "https://evil.example"), http.StatusForbidden},
		{"one that hides its origin", change, header("Sec-Fetch-Site", "cross-site"), http.StatusForbidden},
		{"a page on another port of this machine", change, header("Sec-Fetch-Site", "same-site"), http.StatusForbidden},
		{"a page that keeps its origin to itself", change, header("Origin", "null"), http.StatusForbidden},
		{"a page whose name leads here now", look, host("evil.example"), http.StatusForbidden},
		{"the same with our port", change, host("evil.example:" + mine.cookie.Name[len("muster-"):]), http.StatusForbidden},
		{"a browser without a cookie", look, func(r *http.Request) { r.Header.Del("Cookie") }, http.StatusForbidden},
		{"one with the cookie of another port", look, cookie(other.cookie.Name, other.cookie.Value), http.StatusForbidden},
		{"one that gives it this port's name", look, cookie(mine.cookie.Name, other.cookie.Value), http.StatusForbidden},
		{"one that gives ours that port's name", look, cookie(other.cookie.Name, mine.cookie.Value), http.StatusForbidden},
	} {
		path := "machines"
		if c.method == change {
			path = "do/pause"
		}
		require.Equal(t, c.status, mine.request(c.method, path, c.as).StatusCode, c.who)
	}
}

func TestUIAuth_LoginCodeIsSingleUse(t *testing.T) {
	b := open(t, uitest.Healthy().Start(t))
	require.True(t, b.cookie.HttpOnly)
	require.Equal(t, b.server.auth.root, b.cookie.Path, "servers on other ports do not see it")
	require.Equal(t, http.SameSiteStrictMode, b.cookie.SameSite)
	own := b.cookie
	for _, code := range []string{"", "?code=", "?code=" + own.Value} {
		b.cookie = nil
		require.Equal(t, http.StatusForbidden, b.request(http.MethodGet, loginPath+code).StatusCode, "the code was used")
		b.cookie = own
		require.Equal(t, http.StatusOK, b.request(http.MethodGet, loginPath+code).StatusCode, "who is in may use the link again")
	}
}

func TestUIRun_ServesUntilCancelled(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	printed := make(terminal, 1)
	ended := make(chan error, 1)
	site := uitest.Healthy().Start(t)
	go func() { ended <- Run(ctx, site, false, printed) }()
	link := regexp.MustCompile(`http://\S+`).FindString(<-printed)
	home, _, _ := strings.Cut(link, loginPath)
	browser := http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	jar, err := cookiejar.New(nil)
	require.NoError(t, err)
	browser.Jar = jar
	for _, page := range []string{link, home} {
		response, err := browser.Get(page)
		require.NoError(t, err)
		require.NoError(t, response.Body.Close())
		require.Equal(t, http.StatusOK, response.StatusCode, page)
	}
	cancel()
	require.NoError(t, <-ended)
	_, err = browser.Get(home)
	require.Error(t, err)
}

// terminal captures a command's output.
type terminal chan string

func (t terminal) Write(text []byte) (int, error) { t <- string(text); return len(text), nil }
