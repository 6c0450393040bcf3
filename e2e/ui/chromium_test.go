package ui_test

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/network"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
)

// browser is a headless browser.
type browser struct{ context.Context }

// startBrowser starts Chromium for the duration of the test.
func startBrowser(t *testing.T) browser {
	t.Helper()
	systemtest.Needs(t, "chromium")
	binary, err := exec.LookPath("chromium")
	require.NoError(t, err, "e2e/ui/prepare installs it")
	options := append(slices.Clone(chromedp.DefaultExecAllocatorOptions[:]), chromedp.ExecPath(binary),
		chromedp.Flag("disable-quic", true), chromedp.Flag("disable-component-update", true))
	if os.Geteuid() == 0 {
		options = append(options, chromedp.NoSandbox) // the sandbox does not work as root
	}
	ctx, end := chromedp.NewExecAllocator(t.Context(), options...)
	t.Cleanup(end)
	ctx, end = chromedp.NewContext(ctx)
	t.Cleanup(end)
	require.NoError(t, chromedp.Do(ctx))
	return browser{ctx}
}

// tab is one page of a browser.
type tab struct {
	context.Context
	t *testing.T

	mu       sync.Mutex
	requests []string
}

func (b browser) tab(t *testing.T) *tab {
	t.Helper()
	ctx, closeTab := chromedp.NewContext(b)
	ctx, cancel := context.WithTimeout(ctx, 5*time.Minute)
	t.Cleanup(func() { cancel(); closeTab() })
	page := &tab{Context: ctx, t: t}
	require.NoError(t, chromedp.Listen(ctx, func(event any) {
		if request, is := event.(*network.EventRequestWillBeSent); is {
			page.mu.Lock()
			defer page.mu.Unlock()
			page.requests = append(page.requests, request.Request.URL)
		}
	}))
	return page
}

func (p *tab) do(steps ...chromedp.Action[chromedp.Void]) {
	p.t.Helper()
	require.NoError(p.t, chromedp.Do(p, steps...))
}

// login opens the login link and returns the UI's base URL.
func (p *tab) login(link string) string {
	p.t.Helper()
	p.do(chromedp.Navigate(link), chromedp.WaitVisible(chromedp.CSS("nav")))
	home, _, _ := strings.Cut(link, "/login")
	return home
}

// click activates a link or button, and waits for the next page to load.
func (p *tab) click(css string) {
	p.t.Helper()
	_, err := chromedp.RunResponse(p, chromedp.Focus(chromedp.CSS(css)), chromedp.KeyEvent(kb.Enter))
	require.NoError(p.t, err)
}

// waitForText waits until the page contains want.
func (p *tab) waitForText(want string) {
	p.t.Helper()
	require.EventuallyWithT(p.t, func(c *assert.CollectT) {
		text, err := chromedp.Run(p, chromedp.Text(chromedp.CSS("body")))
		require.NoError(c, err)
		require.Contains(c, text, want)
	}, 20*time.Second, 100*time.Millisecond)
}

// requestedURLs returns the URLs that the browser has requested.
func (p *tab) requestedURLs() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.requests)
}

// screenshotDir is where screenshots are saved. If it is empty, none are taken.
var screenshotDir = os.Getenv("MUSTER_UI_PICTURES")

// screenshot saves a screenshot of the page.
func (p *tab) screenshot(name string) {
	p.t.Helper()
	if screenshotDir == "" {
		return
	}
	png, err := chromedp.Run(p, chromedp.FullScreenshot(100))
	require.NoError(p.t, err)
	require.NoError(p.t, os.MkdirAll(screenshotDir, 0o755))
	require.NoError(p.t, os.WriteFile(filepath.Join(screenshotDir, name+".png"), png, 0o644))
}

// accessibilityViolations returns the violations that axe finds on the page.
func (p *tab) accessibilityViolations() []string {
	p.t.Helper()
	evaluate[int](p, axe+";0")
	return evaluate[[]string](p, `axe.run().then(found => found.violations.map(
		v => v.id + ": " + v.help + ": " + v.nodes.map(n => n.html + " " + n.failureSummary).join("\n")))`)
}

// evaluate returns the result of a script.
func evaluate[T any](p *tab, script string) T {
	p.t.Helper()
	result, err := chromedp.Run(p, chromedp.Evaluate[T](script, chromedp.EvalAwaitPromise))
	require.NoError(p.t, err)
	return result
}

// call sends a Chrome DevTools Protocol command.
func call[P, R any](p *tab, command cdp.Command[P, R], with P) {
	p.t.Helper()
	_, err := chromedp.Call(p, command, with)
	require.NoError(p.t, err)
}
