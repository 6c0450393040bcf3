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

// gate lets in whoever typed `muster ui`, and keeps out the others on this machine and what else the browser has open.
type gate struct {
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

func newGate(host string) *gate {
	_, port, _ := net.SplitHostPort(host)
	return &gate{
		root: "/" + strings.ToLower(rand.Text()[:10]) + "/", host: host,
		cookie: "muster-" + port, session: rand.Text(), code: rand.Text(),
	}
}

func (g *gate) url() string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return "http://" + g.host + g.root + loginPath + "?code=" + url.QueryEscape(g.code)
}

const loginPath = "login"

// guard refuses what does not come from the page itself.
func (g *gate) guard(page http.Handler) http.Handler {
	var changes http.CrossOriginProtection
	page = http.StripPrefix(strings.TrimSuffix(g.root, "/"), page)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		for name, value := range headers {
			w.Header().Set(name, value)
		}
		origin := r.Header.Get("Origin")
		switch {
		case r.Host != g.host:
			refuse(w, "this page is at http://"+g.host+", and has no other name")
		case origin != "" && origin != "http://"+g.host, changes.Check(r) != nil:
			refuse(w, "this was asked by a page of another origin")
		case r.URL.Path == g.root+loginPath:
			g.login(w, r)
		case !g.knows(r):
			refuse(w, "this browser was not let in: type `muster ui` again, and open the link that it prints")
		default:
			page.ServeHTTP(w, r)
		}
	})
}

// headers keep the browser from loading or running anything that is not ours, and from telling others what it shows.
var headers = map[string]string{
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

func refuse(w http.ResponseWriter, why string) {
	http.Error(w, "Refused: "+why+".", http.StatusForbidden)
}

// login takes the code from the terminal for a cookie, once.
func (g *gate) login(w http.ResponseWriter, r *http.Request) {
	g.mu.Lock()
	right := g.code != "" && equal(r.URL.Query().Get("code"), g.code)
	if right {
		g.code = ""
	}
	g.mu.Unlock()
	if !right && !g.knows(r) {
		refuse(w, "the link was used already, or is not whole; if that was not you, press Ctrl-C where you typed "+
			"`muster ui`, and type it again")
		return
	}
	http.SetCookie(w, &http.Cookie{
		Name: g.cookie, Value: g.session, Path: g.root, HttpOnly: true, SameSite: http.SameSiteStrictMode,
	})
	// A redirect would not do: where somebody clicked the link in a page, in a terminal of an editor for example, the
	// browser counts the redirected request as that page's, and keeps the cookie back.
	w.Header().Set("Refresh", "0; url="+g.root)
	_, _ = w.Write([]byte(`<!doctype html><html lang="en"><title>muster</title><p><a href=".">To the site</a>`))
}

func (g *gate) knows(r *http.Request) bool {
	cookie, err := r.Cookie(g.cookie)
	return err == nil && equal(cookie.Value, g.session)
}

func equal(a, b string) bool { return subtle.ConstantTimeCompare([]byte(a), []byte(b)) == 1 }
