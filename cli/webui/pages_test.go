package webui

import (
	"context"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/cli/webui/uitest"
	"github.com/muster-edge/muster/roles/rollout"
)

// pagePaths lists the pages that are not actions.
var pagePaths = []string{
	"", "nodes", "nodes/kiosk-1", "nodes/kiosk-2", "image", "configuration", "access", "configuration/text", "token",
}

func TestUIPages_ShowHealthySite(t *testing.T) {
	b := open(t, uitest.Healthy().Start(t))
	home := b.get("")
	require.Equal(t, []string{"berlin"}, home.texts("h1"))
	require.Regexp(t, "berlin.*The site is healthy.*6 of 6 nodes ready.*kiosk-6.*Workloads.*Checks", home.text())
	require.Subset(t, home.texts("li"), []string{"nodes", "pod-network", "Virtual IP 192.168.7.10 on kiosk-1"})
	require.NotContains(t, home.text(), "custom", "the check does not apply")
	require.Empty(t, home.texts("dt"), "only a check that does not pass has a tile")
	require.Subset(t, home.texts("td"), []string{"master", "worker", "v8", "4%", "38%", "21%", "3 of 3", "kube-system"})
	require.Equal(t, 1, strings.Count(home.text(), "till"))
	require.Equal(t, []string{"Target image v8"}, b.get("image").texts("h1"))
	require.Contains(t, b.get("image").text(), "6 of 6 nodes are up to date")
	events := b.get("nodes/kiosk-1").texts("tr")
	require.Contains(t, events[1], "this node is the coordinator", "the latest event comes first")
}

func TestImagePage_OffersToResumeOnlyHeldNodes(t *testing.T) {
	for _, held := range []bool{false, true} {
		s := uitest.MidRollout()
		s.Rollout.Machines[5].Held = held
		buttons := open(t, s.Start(t)).get("image").texts("button")
		require.Equal(t, held, slices.Contains(buttons, "Resume kiosk-6"), buttons)
	}
}

func TestUIPages_ShowOfflineMasterDuringRollout(t *testing.T) {
	site := uitest.MidRollout()
	site.Status.Conditions = condition.CoordinatorElection.New().List().RootCauses(nil)
	b := open(t, site.Start(t))
	home := b.get("")
	require.Contains(t, home.texts("p"), "The site is degraded")
	require.Equal(t, []string{"nodes", "application", "redundancy"}, home.texts("dt"))
	require.Contains(t, home.texts("tr")[1], "kiosk-2", "the unreachable node comes first")
	require.Contains(t, home.texts("small"), "warning NodeUnreachable on kiosk-2")
	require.Contains(t, home.texts("li"), site.Status.Conditions[0].Text(),
		"a site-wide condition names no node")
	require.Subset(t, home.texts("td"), []string{"unreachable", "1 of 2"})
	require.Len(t, home.texts("strong"), 2, "the node and its volumes each have a remedy, and the rest are consequences")
	require.Contains(t, home.texts("code"), "muster --site berlin node remove kiosk-2")
	require.Contains(t, b.get("nodes").text(), "4 min ago")
	image := b.get("image")
	require.Contains(t, image.text(), "2 of 6 nodes are up to date")
	require.Contains(t, image.text(), "kiosk-6 rolled back from v8 to v7")
	require.Contains(t, b.get("nodes").texts("a"), "The site is degraded", "every page shows the summary")
	dead := b.get("nodes/kiosk-2")
	require.Contains(t, dead.text(), "Cannot load events from this node.")
	require.Contains(t, dead.text(), "Check its power and its network.", "conditions come from the other nodes")
	require.Contains(t, dead.texts("a"), "Remove…")
	require.NotContains(t, dead.texts("a"), "Reboot…")
}

func TestOverviewPage_IncludesCoordinatorConditions(t *testing.T) {
	site := uitest.MidRollout()
	site.Update(func(s *uitest.Site) { s.Status.Coordinator = s.Nodes[2].ID })
	b := open(t, site.Start(t))
	require.Eventually(t, func() bool {
		return strings.Contains(b.get("").text(), "shop/db-2")
	}, 10*time.Second, time.Millisecond)
}

func TestOverviewPage_ShowsVerdictOfChecks(t *testing.T) {
	for word, change := range map[string]func(*uitest.Site){
		"The site is healthy":                    func(s *uitest.Site) { s.Rollout.State = rollout.PhaseHalted },
		"The site is updating":                   func(s *uitest.Site) { s.Status.Health.Checks[0].State = api.CheckInterrupted },
		"The site is degraded":                   func(s *uitest.Site) { s.Status.Health = api.Health{} },
		"The site has not been bootstrapped yet": func(s *uitest.Site) { s.Status.Site, s.Status.Quorum = "", false },
	} {
		site := uitest.Healthy()
		site.Update(change)
		require.Contains(t, open(t, site.Start(t)).get("").texts("p"), word)
	}
}

func TestUIPages_ShowCachedStateWhenSiteIsUnreachable(t *testing.T) {
	machine, dead := uitest.Healthy().Start(t), false
	b := open(t, func(ctx context.Context, id string) (*api.Client, error) {
		if dead {
			return nil, api.ErrNoAgent
		}
		return machine(ctx, id)
	})
	b.get("nodes/kiosk-1")
	dead = true
	for _, path := range pagePaths[:len(pagePaths)-2] {
		page := b.get(path).text()
		require.Contains(t, page, "This page is out of date. It was last updated at", path)
		require.Contains(t, page, "Cannot reach the agent", path)
	}
	require.Contains(t, b.get("nodes").text(), "kiosk-6")
	require.Contains(t, b.get("nodes/kiosk-1").text(), "this node is the coordinator")
	never := open(t, func(context.Context, string) (*api.Client, error) { return nil, api.ErrNoAgent })
	for _, path := range pagePaths {
		require.Contains(t, never.get(path).text(), "No node has responded yet", path)
	}
}

func TestUIPages_HaveNoInlineOrThirdPartyContent(t *testing.T) {
	site := uitest.MidRollout()
	site.Update(func(s *uitest.Site) {
		const markup = `<script>alert(1)</script><img src="https://evil.example" onerror="alert(1)">`
		s.Nodes[2].Condition = condition.ConfigWarning.New("warning", markup).Report(nil)
		s.Nodes[2].Condition.URL = "https://evil.example"
		s.Nodes[3].Condition = condition.Code(markup).New().Report(nil)
		s.Nodes[3].LANAddresses = []netip.Addr{netip.MustParseAddr("2001:db8::1").WithZone(markup)}
	})
	b := open(t, site.Start(t))
	for _, path := range append(pagePaths, "do/reboot?node=kiosk-1", "do/undo") {
		page := b.get(path)
		for _, name := range []string{"style", "onclick", "onerror", "onload"} {
			require.Empty(t, page.attributes(name), path)
		}
		links := slices.DeleteFunc(page.attributes("href"), isConditionURL)
		for _, link := range append(page.attributes("src"), links...) {
			to, err := url.Parse(link)
			require.NoError(t, err)
			require.True(t, to.Host == "" && to.Scheme == "" && !strings.HasPrefix(to.Path, "//"), "%s leads to %s", path, link)
		}
		require.Empty(t, strings.Join(append(page.texts("script"), page.texts("style")...), ""), path)
		require.Equal(t, len(page.texts("table")), len(page.texts("caption")), "%s: tables have captions", path)
		require.Len(t, page.texts("h1"), 1, path)
	}
	response := b.request(http.MethodGet, "")
	require.Contains(t, response.Header.Get("Content-Security-Policy"), "default-src 'self'")
	require.NotContains(t, response.Header.Get("Content-Security-Policy"), "unsafe")
	require.Equal(t, http.StatusNotFound, b.request(http.MethodGet, "static/layout.html").StatusCode)
	require.Equal(t, "text/javascript; charset=utf-8", b.request(http.MethodGet, "static/refresh.js").Header.Get("Content-Type"))
}

func isConditionURL(link string) bool {
	return slices.ContainsFunc(condition.Types(), func(t condition.Type) bool { return t.URL() == link })
}

func TestUIPages_ShowSeverityAndLinkOfConditions(t *testing.T) {
	b := open(t, uitest.MidRollout().Start(t))
	for path, code := range map[string]condition.Code{
		"": condition.NodeUnreachable, "nodes": condition.NodeUnreachable, "nodes/kiosk-2": condition.NodeUnreachable,
		"image": condition.NodeRolledBack, "configuration": condition.ConfigEdited,
	} {
		page := b.get(path)
		report := condition.Condition{Code: code}.Report(nil)
		require.Contains(t, page.text(), string(report.Severity)+" "+report.Title(), path)
		require.Contains(t, page.attributes("href"), report.URL, path)
	}
}

func TestUIPages_ShowLANAddresses(t *testing.T) {
	b := open(t, uitest.MidRollout().Start(t))
	for _, path := range []string{"", "nodes", "nodes/kiosk-2"} {
		require.Contains(t, b.get(path).text(), "192.168.7.22", path)
	}
}

// The pending machine claims a member's name.
func TestNodesPage_ListsPendingMachinesSeparately(t *testing.T) {
	b := open(t, uitest.MidRollout().Start(t))
	_, pending, _ := strings.Cut(b.get("nodes").text(), "Pending machines")
	for _, want := range []string{"PF3XK9T2", "52:54:00:12:34:56", "192.168.7.40 (LAN)"} {
		require.Contains(t, pending, want)
	}
	require.NotContains(t, b.get("nodes/kiosk-1").text(), "PF3XK9T2")
}

func TestNodePage_ReturnsNotFoundForUnknownNode(t *testing.T) {
	b := open(t, uitest.Healthy().Start(t))
	require.Equal(t, http.StatusNotFound, b.request(http.MethodGet, "nodes/kiosk-77").StatusCode)
}

func TestSpans_MarkCommandsAndMachines(t *testing.T) {
	now := siteState{Machines: []machine{{Node: api.Node{Hostname: "kiosk"}}, {Node: api.Node{Hostname: "kiosk-2"}}}}
	now.names = namesPattern(now.Machines)
	format := func(parts []span) string {
		var text strings.Builder
		for _, p := range parts {
			switch {
			case p.Code:
				text.WriteString("`" + p.Text + "`")
			case p.Machine:
				text.WriteString("[" + p.Text + "]")
			default:
				text.WriteString(p.Text)
			}
		}
		return text.String()
	}
	for text, want := range map[string]string{
		"the masters are electing a coordinator": "The masters are electing a coordinator",
		"master kiosk-2 is gone: power it on":    "Master [kiosk-2] is gone: power it on",
		"kiosk left. Run `a: kiosk`":             "[kiosk] left. Run `a: kiosk`",
		"`muster why` tells more":                "`muster why` tells more",
		"":                                       "",
	} {
		require.Equal(t, want, format(now.Spans(text)))
	}
}

func TestPages_ShowApplicationAndFailedPod(t *testing.T) {
	b := open(t, uitest.FailedApplication().Start(t))
	require.Contains(t, b.get("").text(), "shop/web-6f9")
	page := b.get("image").text()
	require.Contains(t, page, "shop/web-6f9")
	require.Contains(t, page, "Application: 2.0, rolled back from 2.1")
}

func TestSelectedImage_FetchesBundleOfHistoryAgain(t *testing.T) {
	a := actionRequest{Form: url.Values{"digest": {"sha256:9be2"}}}
	a.Rollout = uitest.FailedApplication().Rollout
	image, err := a.selectedImage()
	require.NoError(t, err)
	require.Empty(t, image.Digest, "without its application, the entry would be rolled out as an OS image")
	require.NotEmpty(t, image.Source)
}

func TestUIPages_MentionNothingThatOneSiteLacks(t *testing.T) {
	b := open(t, uitest.Healthy().Start(t))
	for _, path := range append(pagePaths, "do/reboot?node=kiosk-1", "do/undo", "do/start?source=os:v9") {
		require.NotRegexp(t, `(?i)\b(fleet|ring|window|bundle)|master/|n/a`, b.get(path).text(), path)
	}
}
