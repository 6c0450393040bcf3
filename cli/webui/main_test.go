package webui

import (
	"context"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/net/html"

	"github.com/muster-edge/muster/api"
)

// browser is a logged-in client of the UI.
type browser struct {
	t       *testing.T
	server  *Server
	handler http.Handler
	cookie  *http.Cookie
}

// open creates a UI server and logs in with its code.
func open(t *testing.T, machine func(context.Context, string) (*api.Client, error)) *browser {
	t.Helper()
	server, err := Listen(machine)
	require.NoError(t, err)
	t.Cleanup(func() {
		server.cancel()
		server.queries.Wait()
		require.NoError(t, server.listener.Close())
	})
	b := &browser{t: t, server: server, handler: server.auth.middleware(server.routes())}
	code, err := url.Parse(server.URL())
	require.NoError(t, err)
	cookies := b.request(http.MethodGet, strings.TrimPrefix(code.RequestURI(), server.auth.root)).Cookies()
	require.Len(t, cookies, 1)
	b.cookie = cookies[0]
	return b
}

// request sends an authenticated same-origin request, modified by change. path is relative to the root.
func (b *browser) request(method, path string, change ...func(*http.Request)) *http.Response {
	b.t.Helper()
	r := httptest.NewRequestWithContext(b.t.Context(), method, b.server.auth.root+path, nil)
	r.Host = b.server.auth.host
	r.Header.Set("Sec-Fetch-Site", "same-origin")
	if b.cookie != nil {
		r.AddCookie(b.cookie)
	}
	for _, c := range change {
		c(r)
	}
	w := httptest.NewRecorder()
	b.handler.ServeHTTP(w, r)
	return w.Result()
}

// get fetches and parses a page.
func (b *browser) get(path string) page {
	b.t.Helper()
	response := b.request(http.MethodGet, path)
	require.Equal(b.t, http.StatusOK, response.StatusCode, path)
	root, err := html.Parse(response.Body)
	require.NoError(b.t, err)
	return page{root}
}

// page is a parsed HTML page.
type page struct{ root *html.Node }

// texts returns the text of each element with the given tag.
func (p page) texts(kind string) (all []string) {
	for n := range p.root.Descendants() {
		if n.Type == html.ElementNode && n.Data == kind {
			all = append(all, textOf(n))
		}
	}
	return all
}

// raw returns the text of the first element with the given tag, preserving white space.
func (p page) raw(kind string) string {
	for n := range p.root.Descendants() {
		if n.Type == html.ElementNode && n.Data == kind && n.FirstChild != nil {
			return n.FirstChild.Data
		}
	}
	return ""
}

// input returns the value of the named form field.
func (p page) input(name string) (value string) {
	for n := range p.root.Descendants() {
		of := map[string]string{}
		for _, a := range n.Attr {
			of[a.Key] = a.Val
		}
		if of["name"] == name {
			value = of["value"]
		}
	}
	return value
}

// text returns all text of the page.
func (p page) text() string { return textOf(p.root) }

func textOf(n *html.Node) string {
	var words []string
	for d := range n.Descendants() {
		if d.Type == html.TextNode {
			words = append(words, d.Data)
		}
	}
	return strings.Join(strings.Fields(strings.Join(words, "")), " ")
}

// attributes returns the values of the named attribute in all elements.
func (p page) attributes(name string) (all []string) {
	for n := range p.root.Descendants() {
		for _, a := range n.Attr {
			if a.Key == name {
				all = append(all, a.Val)
			}
		}
	}
	return all
}
