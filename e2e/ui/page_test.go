// Package ui_test tests `muster ui` in Chromium: with narrow and wide viewports, light and dark themes, keyboard only,
// and without JavaScript. The fake sites come from cli/webui/uitest.
package ui_test

import (
	"context"
	_ "embed"
	"fmt"
	"net/url"
	"slices"
	"sync"
	"testing"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/cli/webui"
	"github.com/muster-edge/muster/cli/webui/uitest"
)

// axe is the accessibility checker (testdata/README.md).
//
//go:embed testdata/axe.min.js
var axe string

// pages lists the pages under test, with the names of their screenshots.
var pages = []struct{ name, path string }{
	{"wrong", "/"},
	{"machines", "/nodes"},
	{"machine", "/nodes/kiosk-1"},
	{"dead", "/nodes/kiosk-2"},
	{"image", "/image"},
	{"configuration", "/configuration"},
	{"text", "/configuration/text"},
	{"difference", "/do/revert"},
	{"access", "/access"},
	{"proposal", "/do/remove?node=kiosk-2"},
}

// viewports lists the combinations of theme and width. Each theme and width is checked once; the other combinations are
// only for screenshots.
var viewports = []struct {
	scheme  string
	width   int64
	checked bool
}{{"light", 1280, true}, {"dark", 360, true}, {"light", 360, false}, {"dark", 1280, false}}

func TestBrowser_EveryPageIsAccessible(t *testing.T) {
	t.Parallel()
	chromium := startBrowser(t)
	for site, of := range map[string]func() *uitest.Site{
		"healthy": uitest.Healthy, "halfway": uitest.MidRollout, "application": uitest.FailedApplication,
		"three":  func() *uitest.Site { return uitest.HealthyOf(3) },
		"thirty": func() *uitest.Site { return uitest.HealthyOf(30) },
	} {
		t.Run(site, func(t *testing.T) {
			tab := chromium.tab(t)
			link, _ := serve(t, of())
			home := tab.login(link)
			for _, window := range viewports {
				if !window.checked && screenshotDir == "" {
					continue
				}
				call(tab, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{
					Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: window.scheme}},
				})
				tab.do(chromedp.EmulateViewport(window.width, 480))
				for _, screen := range pages {
					hasAllPages := site == "healthy" || site == "halfway"
					if !hasAllPages && screen.path != "/" && screen.path != "/image" {
						continue // it equals the healthy site's
					}
					name := fmt.Sprintf("%s-%s-%s-%d", site, screen.name, window.scheme, window.width)
					tab.do(chromedp.Navigate(home + screen.path))
					tab.screenshot(name)
					if window.checked {
						require.LessOrEqual(t, evaluate[int64](tab, "document.documentElement.scrollWidth"), window.width, name)
						require.Empty(t, tab.accessibilityViolations(), name)
					}
				}
			}
			require.NotEmpty(t, tab.requestedURLs())
			for _, requested := range tab.requestedURLs() {
				at, err := url.Parse(requested)
				require.NoError(t, err)
				require.Contains(t, home, "http://"+at.Host+"/", "the browser requested %s", requested)
			}
		})
	}
}

func TestBrowser_RefreshKeepsFocus(t *testing.T) {
	t.Parallel()
	tab := startBrowser(t).tab(t)
	site := uitest.Healthy()
	link, stop := serve(t, site)
	home := tab.login(link)
	tab.do(chromedp.Navigate(home+"/nodes"), chromedp.Focus(chromedp.CSS(`a[href="nodes/kiosk-3"]`)))
	requireFocus := func(after string) {
		t.Helper()
		require.Equal(t, "kiosk-3", evaluate[string](tab, "document.activeElement.textContent"), after)
	}
	site.Update(func(s *uitest.Site) {
		s.Nodes[2].Ready, s.Nodes[2].Condition = false, condition.PhaseUnready.New().Report(nil)
	})
	tab.waitForText(string(condition.PhaseUnready))
	requireFocus("a cell has changed")
	site.Update(func(*uitest.Site) { tab.waitForText("It was last updated at") }) // the site cannot respond meanwhile
	requireFocus("a notice has appeared above the table")
	site.Update(func(s *uitest.Site) { s.Nodes = slices.Delete(s.Nodes, 1, 2) })
	tab.waitForText("4 of 5 nodes are ready")
	requireFocus("the notice and an earlier row have gone")
	stop()
	tab.waitForText("muster ui has stopped")
}

func TestBrowser_WorksWithKeyboardOnly(t *testing.T) {
	t.Parallel()
	tab := startBrowser(t).tab(t)
	site := uitest.MidRollout()
	link, _ := serve(t, site)
	home := tab.login(link)
	tab.do(chromedp.Navigate(home+"/image"), chromedp.KeyEvent(kb.Tab))
	require.Equal(t, "Skip to content", evaluate[string](tab, "document.activeElement.textContent"))
	tab.do(chromedp.KeyEvent(kb.Enter), chromedp.KeyEvent(kb.Tab))
	require.Equal(t, "Pause", evaluate[string](tab, "document.activeElement.textContent"))
	tab.do(chromedp.KeyEvent(kb.Enter))
	tab.waitForText("Rollout paused")
	require.Len(t, site.Requests(), 1)
}

func TestBrowser_WorksWithoutJavaScript(t *testing.T) {
	t.Parallel()
	tab := startBrowser(t).tab(t)
	site := uitest.MidRollout()
	link, _ := serve(t, site)
	call(tab, emulation.SetScriptExecutionDisabled, emulation.SetScriptExecutionDisabledParams{Value: true})
	tab.login(link)
	for _, step := range []struct{ press, seen string }{
		{`nav a[href="nodes"]`, "kiosk-6"},
		{`a[href="nodes/kiosk-5"]`, "Events"},
		{`a[href^="do/reboot"]`, "The node is drained first"},
		{`button.first`, "The reboot of kiosk-5 is queued"},
		{`footer a`, "Events"},
		{`nav a[href="image"]`, "2 of 6 nodes are up to date"},
		{`form[action="do/pause"] button`, "Rollout paused"},
	} {
		tab.click(step.press)
		tab.waitForText(step.seen)
	}
	require.Len(t, site.Requests(), 2)
}

func TestBrowser_RollsBackConfiguration(t *testing.T) {
	t.Parallel()
	tab := startBrowser(t).tab(t)
	site := uitest.Healthy()
	link, _ := serve(t, site)
	tab.do(chromedp.Navigate(tab.login(link) + "/do/revert"))
	tab.waitForText("max-pods=200")
	require.Empty(t, site.Requests())
	tab.click("button.first")
	tab.waitForText("Configuration rollout started")
	require.Len(t, site.Requests(), 1)
	require.Contains(t, site.Requests()[0], `"action":"undo"`)
}

// serve serves the UI for a site until the test finishes or stop is called.
func serve(t *testing.T, site *uitest.Site) (link string, stop func()) {
	server, err := webui.Listen(site.Start(t))
	require.NoError(t, err)
	return run(t, server)
}

func run(t *testing.T, server *webui.Server) (link string, stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var serving sync.WaitGroup
	serving.Go(func() {
		if err := server.Serve(ctx); err != nil {
			t.Error(err)
		}
	})
	stop = func() { cancel(); serving.Wait() }
	t.Cleanup(stop)
	return server.URL(), stop
}
