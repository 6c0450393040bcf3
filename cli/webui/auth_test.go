package webui

import (
	"context"
	"net/http"
	"net/http/cookiejar"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/cli/webui/uitest"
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
		{"same-origin navigation", look, header("Accept", "text/html"), http.StatusOK},
		{"same-origin form", change, header("Origin", "http://"+mine.server.auth.host), http.StatusSeeOther},
		{"foreign Origin", change, header("Origin", "https://evil.example"), http.StatusForbidden},
		{"cross-site request without Origin", change, header("Sec-Fetch-Site", "cross-site"), http.StatusForbidden},
		{"another local port", change, header("Sec-Fetch-Site", "same-site"), http.StatusForbidden},
		{"opaque Origin", change, header("Origin", "null"), http.StatusForbidden},
		{"DNS rebinding", look, host("evil.example"), http.StatusForbidden},
		{"DNS rebinding with the port", change, host("evil.example:" + mine.cookie.Name[len("muster-"):]), http.StatusForbidden},
		{"no cookie", look, func(r *http.Request) { r.Header.Del("Cookie") }, http.StatusForbidden},
		{"cookie of another port", look, cookie(other.cookie.Name, other.cookie.Value), http.StatusForbidden},
		{"another port's session under this cookie name", look, cookie(mine.cookie.Name, other.cookie.Value), http.StatusForbidden},
		{"this session under another port's cookie name", look, cookie(other.cookie.Name, mine.cookie.Value), http.StatusForbidden},
	} {
		path := "nodes"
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
		require.Equal(t, http.StatusOK, b.request(http.MethodGet, loginPath+code).StatusCode, "a logged-in browser may reuse the link")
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
