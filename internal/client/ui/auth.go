package ui

import (
	"crypto/rand"
	"crypto/subtle"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync"
)

// authenticator lets in whoever typed `muster ui`, and keeps out the others on this machine and what else the browser has open.
type authenticator struct {
	// root is the path that all pages are below. A browser shows a cookie to every port of a host, so also to the
	// server of another user, but only on the cookie's path; and nobody else has this one.
	root string
	// host is the only name by which the page is asked. A page of another site can have its own name lead here (DNS
	// rebinding), and would then count as ours.
	host string
	// cookie has the port in its name, so that two pages can be open.
	cookie, session string

	mu   sync.Mutex
	code string // "" once it was used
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

// middleware refuses what does not come from the page itself.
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
			writeForbidden(w, "this page is at http://"+a.host+", and has no other name")
		case origin != "" && origin != "http://"+a.host, csrf.Check(r) != nil:
			writeForbidden(w, "this was asked by a page of another origin")
		case r.URL.Path == a.root+loginPath:
			a.login(w, r)
		case !a.hasSession(r):
			writeForbidden(w, "this browser was not let in: type `muster ui` again, and open the link that it prints")
		default:
			page.ServeHTTP(w, r)
		}
	})
}

// securityHeaders keep the browser from loading or running anything that is not ours, and from telling others what it shows.
var securityHeaders = map[string]string{
	"Content-Security-Policy": "default-src 'self'; base-uri 'self'; form-action 'self'; " +
		"frame-ancestors 'none'; object-src 'none'",
	"Content-Type":                 "text/html; charset=utf-8",
	"X-Content-Type-Options":       "nosniff",
	"Cross-Origin-Opener-Policy":   "same-origin",
	"Cross-Origin-Resource-Policy": "same-origin",
	// With "no-referrer" a browser also leaves the Origin out of a form.
	"Referrer-Policy": "same-origin",
	"Cache-Control":   "no-store",
}

func writeForbidden(w http.ResponseWriter, reason string) {
	http.Error(w, "Refused: "+reason+".", http.StatusForbidden)
}

// login takes the code from the terminal for a cookie, once.
func (a *authenticator) login(w http.ResponseWriter, r *http.Request) {
	a.mu.Lock()
	valid := a.code != "" && constantTimeEqual(r.URL.Query().Get("code"), a.code)
	if valid {
		a.code = ""
	}
	a.mu.Unlock()
	if !valid && !a.hasSession(r) {
		writeForbidden(w, "the link was used already, or is not whole; if that was not you, press Ctrl-C where you typed "+
			"`muster ui`, and type it again")
		return
	}
	http.SetCookie(w, &http.Cookie{
		Name: a.cookie, Value: a.session, Path: a.root, HttpOnly: true, SameSite: http.SameSiteStrictMode,
	})
	// A redirect would not do: where somebody clicked the link in a page, in a terminal of an editor for example, the
	// browser counts the redirected request as that page's, and keeps the cookie back.
	w.Header().Set("Refresh", "0; url="+a.root)
	_, _ = w.Write([]byte(`<!doctype html><html lang="en"><title>muster</title><p><a href=".">To the site</a>`))
}

func (a *authenticator) hasSession(r *http.Request) bool {
	cookie, err := r.Cookie(a.cookie)
	return err == nil && constantTimeEqual(cookie.Value, a.session)
}

func constantTimeEqual(a, b string) bool {
	return subtle.ConstantTimeCompare([]byte(a), []byte(b)) == 1
}
