package ui_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/webui"
	"github.com/muster-edge/muster/cli/webui/uitest"
	"github.com/muster-edge/muster/fleet"
	"github.com/muster-edge/muster/roles/rollout"
)

type fakeFleet struct {
	rows []fleet.Row
	site webui.ClientFunc
}

func (f fakeFleet) Rows() ([]fleet.Row, error)   { return slices.Clone(f.rows), nil }
func (f fakeFleet) Site(string) webui.ClientFunc { return f.site }

func thousandSites() (rows []fleet.Row) {
	for i := range 1000 {
		r := fleet.Row{
			Name: fmt.Sprintf("shop-%04d", i), State: fleet.StateHealthy, SeenAt: time.Now().Add(-4 * time.Minute),
			Labels: map[string]string{"region": []string{"de", "fr"}[i%2], "ring": fmt.Sprint(i % 3)},
			Summary: api.Summary{
				Nodes: 3, Ready: 3, Versions: map[string]int{"v8": 3}, Target: "v8", Rollout: rollout.PhaseDone, Config: "4f1c09aa",
				Application: "v8", ApplicationState: rollout.ModeInstalled,
			},
		}
		switch s := &r.Summary; i {
		case 7:
			r.State, r.Reason, s.Ready = fleet.StateDegraded, "kiosk-2: The node has been unreachable for 12m.", 2
		case 42, 613:
			r.State, r.Reason = fleet.StateOffline, "No node responds, directly or through a relay."
			r.CheckedAt, r.SeenAt = r.SeenAt, r.SeenAt.Add(-3*time.Hour)
		case 300:
			s.Versions, s.Target, s.Rollout = map[string]int{"v8": 2, "v9": 1}, "v9", rollout.PhaseCanary
		case 301:
			s.Drift, s.ConfigState = 1, api.ConfigurationProgressing
		case 302:
			s.Target, s.Rollout, s.Application, s.ApplicationState = "v9", rollout.PhaseApplication, "v9", rollout.ModeTrial
		case 999:
			r = fleet.Row{Name: r.Name, Labels: r.Labels, State: fleet.StateNew, Reason: "<script>alert(1)</script>"}
		}
		rows = append(rows, r)
	}
	fleet.Sort(rows)
	return rows
}

func TestBrowser_FiltersFleetAndOpensSite(t *testing.T) {
	t.Parallel()
	tab := startBrowser(t).tab(t)
	server, err := webui.ListenFleet(fakeFleet{thousandSites(), uitest.Healthy().Start(t)})
	require.NoError(t, err)
	link, _ := run(t, server)
	tab.do(chromedp.Navigate(link))
	tab.waitForText("996 healthy")
	tab.waitForText("Rollout of v9: canary.")
	for _, window := range viewports[:2] {
		call(tab, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{
			Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: window.scheme}},
		})
		tab.do(chromedp.EmulateViewport(window.width, 480))
		tab.screenshot(fmt.Sprintf("fleet-%s-%d", window.scheme, window.width))
		require.LessOrEqual(t, evaluate[int64](tab, "document.documentElement.scrollWidth"), window.width)
		require.Empty(t, tab.accessibilityViolations())
	}
	tab.click(`a[href^="?all"]`)
	tab.waitForText("shop-0998")
	tab.waitForText("<script>alert(1)</script>")

	tab.do(chromedp.SendKeys("#sites", "region=fr"), chromedp.SendKeys("#search", "offline"+kb.Enter))
	tab.waitForText("Matching sites: 1\n")
	tab.click(`a[href="sites/shop-0613/"]`)
	tab.waitForText("Reported by")
	tab.click(`nav a[href="nodes"]`)
	tab.waitForText("nodes are ready")
	tab.screenshot("fleet-site")
	tab.click("nav a:last-child")
	tab.waitForText("Matching sites: 1000")
}
