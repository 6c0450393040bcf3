package webui

import (
	"crypto/rand"
	"crypto/subtle"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync"
)

// authenticator admits the user who ran `muster ui`. It rejects other local users and other pages in the browser.
type authenticator struct {
	// root is a random path prefix for all pages. Browsers send a cookie to every port of a host, including another
	// user's server, but only under the cookie's path.
	root string
	// host is the only accepted Host header. This defeats DNS rebinding, which would make another site same-origin.
	host string
	// cookie contains the port, so that several UIs can be open at once.
	cookie, session string

	mu   sync.Mutex
	code string // single use; "" afterwards
}

func newAuthenticator(host string) *authenticator {
	_, port, _ := net.SplitHostPort(host)
	return &authenticator{
		root: "/" + strings.ToLower(rand.Text()[:10]) + "/", host: host,
		cookie: "muster-" + port, session: rand.Text(), code: rand.Text(),
	}
}

func (a *authenticator) loginURL() string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return "http://" + a.host + a.root + loginPath + "?code=" + url.QueryEscape(a.code)
}

const loginPath = "login"

// middleware rejects cross-origin and unauthenticated requests.
func (a *authenticator) middleware(page http.Handler) http.Handler {
	var csrf http.CrossOriginProtection
	page = http.StripPrefix(strings.TrimSuffix(a.root, "/"), page)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		for name, value := range securityHeaders {
			w.Header().Set(name, value)
		}
		origin := r.Header.Get("Origin")
		switch {
		case r.Host != a.host:
			writeForbidden(w, "the web UI is only available at http://"+a.host)
		case origin != "" && origin != "http://"+a.host, csrf.Check(r) != nil:
			writeForbidden(w, "cross-origin requests are not allowed")
		case r.URL.Path == a.root+loginPath:
			a.login(w, r)
		case !a.hasSession(r):
			writeForbidden(w, "this browser is not logged in. Run `muster ui` again, and open the link that it prints")
		default:
			page.ServeHTTP(w, r)
		}
	})
}

// securityHeaders stop the browser from loading or running third-party content, and from leaking the page to other
// origins.
var securityHeaders = map[string]string{
	"Content-Security-Policy": "default-src 'self'; base-uri 'self'; form-action 'self'; " +
		"frame-ancestors 'none'; object-src 'none'",
	"Content-Type":                 "text/html; charset=utf-8",
	"X-Content-Type-Options":       "nosniff",
	"Cross-Origin-Opener-Policy":   "same-origin",
	"Cross-Origin-Resource-Policy": "same-origin",
	// With "no-referrer", browsers also omit Origin from form submissions.
	"Referrer-Policy": "same-origin",
	"Cache-Control":   "no-store",
}

func writeForbidden(w http.ResponseWriter, reason string) {
	http.Error(w, "Forbidden: "+reason+".", http.StatusForbidden)
}

// login exchanges the single-use code from the terminal for a session cookie.
func (a *authenticator) login(w http.ResponseWriter, r *http.Request) {
	a.mu.Lock()
	valid := a.code != "" && constantTimeEqual(r.URL.Query().Get("code"), a.code)
	if valid {
		a.code = ""
	}
	a.mu.Unlock()
	if !valid && !a.hasSession(r) {
		writeForbidden(w, "the login link is incomplete or was already used. If you did not use it, "+
			"stop `muster ui` with Ctrl-C and run it again")
		return
	}
	http.SetCookie(w, &http.Cookie{
		Name: a.cookie, Value: a.session, Path: a.root, HttpOnly: true, SameSite: http.SameSiteStrictMode,
	})
	// An HTTP redirect would not work. If the link was clicked in a web page, such as an editor's terminal, the browser
	// treats the redirected request as cross-site and withholds the cookie.
	w.Header().Set("Refresh", "0; url="+a.root)
	_, _ = w.Write([]byte(`<!doctype html><html lang="en"><title>muster</title><p><a href=".">Continue to the web UI</a>`))
}

func (a *authenticator) hasSession(r *http.Request) bool {
	cookie, err := r.Cookie(a.cookie)
	return err == nil && constantTimeEqual(cookie.Value, a.session)
}

func constantTimeEqual(a, b string) bool {
	return subtle.ConstantTimeCompare([]byte(a), []byte(b)) == 1
}
