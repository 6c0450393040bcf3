package webui

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/webui/uitest"
	"github.com/muster-edge/muster/roles"
)

func TestUIActions_AreSentToResponsibleNode(t *testing.T) {
	site := uitest.MidRollout()
	site.Update(func(s *uitest.Site) { // the queried node is a worker
		s.Status.Role = roles.Worker
		s.Status.Coordinator, s.Status.CoordinatorHostname = s.Nodes[2].ID, "kiosk-3"
	})
	b, wall := open(t, site.Start(t)), site.Users[2].ID
	for _, c := range []struct{ path, back, request, notice string }{
		{"reboot?node=kiosk-5", "nodes/kiosk-5", `kiosk-5 /v1/reboot {}`, "The reboot of kiosk-5 is queued. It is next."},
		{
			"reboot?node=kiosk-5&cancel=yes", "nodes/kiosk-5", `kiosk-5 /v1/reboot {"cancel":true}`,
			"The reboot of kiosk-5 is cancelled.",
		},
		{"replace?node=kiosk-2", "nodes/kiosk-2", `kiosk-3 /v1/change {"action":"replace","node":"12D`, "replace kiosk-2"},
		{"remove?node=kiosk-2", "nodes", `kiosk-3 /v1/change {"action":"remove"`, "remove kiosk-2"},
		{"remove?node=kiosk-2&lose=shop/db-2", "nodes", `"lose_volumes":["shop/db-2"]`, "remove kiosk-2"},
		{"pause", "image", `kiosk-3 /v1/rollout {"action":"pause","reason":"requested by anna"}`, "Rollout paused"},
		{"pause?node=kiosk-5", "image", `kiosk-3 /v1/rollout {"action":"pause","node":"12D`, "kiosk-5 is paused"},
		{"resume", "image", `kiosk-3 /v1/rollout {"action":"resume"}`, "Rollout resumed"},
		{"undo", "image", `kiosk-3 /v1/rollout {"action":"undo"}`, "Rolling back the nodes that run v8"},
		{"start?digest=sha256:9be2", "image", `kiosk-3 /v1/rollout {"action":"start","target":{"digest":"sha256:9be2"`, "rollout of v7"},
		{
			"revert?expected=3-51d0", "configuration", `kiosk-3 /v1/configuration {"action":"undo","expected_id":"3-51d0"}`,
			"Configuration rollout started",
		},
		{"rotate", "token", `kiosk-3 /v1/token `, uitest.Token},
		{"remove-user?user=" + wall, "access", "kiosk-3 /v1/users/" + wall, "Removed user wall-display"},
	} {
		before := len(site.Requests())
		if word, _, _ := strings.Cut(c.path, "?"); !slices.Contains([]string{"pause", "resume"}, word) {
			require.NotEmpty(t, b.get("do/"+c.path).texts("li"), "%s: the preview lists the effects", c.path)
			require.Len(t, site.Requests(), before, "%s: the plan changes nothing", c.path)
		}
		response := b.request(http.MethodPost, "do/"+c.path)
		require.Equal(t, http.StatusSeeOther, response.StatusCode)
		next := strings.TrimPrefix(response.Header.Get("Location"), b.server.auth.root)
		require.True(t, strings.HasPrefix(next, c.back+"?"), next)
		require.Len(t, site.Requests(), before+1)
		require.Contains(t, site.Requests()[before], c.request)
		require.Contains(t, b.get(next).text(), c.notice)
	}
}

func TestRemovePreview_AsksForEachVolume(t *testing.T) {
	b := open(t, uitest.MidRollout().Start(t))
	require.Subset(t, b.get("do/remove?node=kiosk-2").texts("label"),
		[]string{"Give up the data in shop/db-2", "Give up the data in shop/db-2-wal"})
}

func TestImagePage_FetchesNewImageInBackground(t *testing.T) {
	site := uitest.MidRollout()
	site.Fetched = make(chan struct{})
	b := open(t, site.Start(t))
	shows := func(text string) {
		t.Helper()
		require.Eventually(t, func() bool { return strings.Contains(b.get("image").text(), text) }, time.Minute, time.Millisecond)
	}
	start := "do/start?source=oci:registry.example/os:"
	require.Contains(t, b.get(start+"v9").text(), "A master downloads and verifies the image")
	require.Equal(t, http.StatusSeeOther, b.request(http.MethodPost, start+"v9").StatusCode)
	shows("A master is downloading and verifying oci:registry.example/os:v9")
	again := b.request(http.MethodPost, start+"v10")
	require.Contains(t, b.get(strings.TrimPrefix(again.Header.Get("Location"), b.server.auth.root)).text(), "Another download is in progress")
	close(site.Fetched)
	require.Eventually(t, func() bool { return !strings.Contains(b.get("image").text(), "A master is downloading") },
		time.Minute, time.Millisecond)
	require.Len(t, site.Requests(), 1)
	require.Contains(t, site.Requests()[0], `/v1/rollout {"action":"start","target":{"digest":"","version":"","source":"oci:registry.example/os:v9"`)

	b.request(http.MethodPost, start+"none")
	shows("The registry has no such image")
}

func TestImagePage_OffersImageFromUSBDrive(t *testing.T) {
	site := uitest.Healthy()
	source := "site:sha256:" + strings.Repeat("9b", 32)
	site.Rollout.Offers = []api.RolloutOffer{{Hostname: "kiosk-4", Version: "v9", Source: source}}
	b := open(t, site.Start(t))
	image := b.get("image")
	require.Contains(t, image.text(), "A USB drive in kiosk-4 has v9 (site:sha256:9b9b9b9b9b9b).")
	require.Contains(t, image.attributes("value"), source)
	require.Contains(t, b.get("do/start?source="+source).text(), "Roll out v9 (site:sha256:9b9b9b9b9b9b)")
	require.Empty(t, site.Requests())
}

func TestImagePage_HasNoButtonForAWorkersOffer(t *testing.T) {
	site := uitest.Healthy()
	site.Rollout.Offers = []api.RolloutOffer{{Hostname: "kiosk-4", Version: "v9"}}
	image := open(t, site.Start(t)).get("image")
	require.Contains(t, image.text(), "kiosk-4 reports an image on a USB drive (v9).")
	require.NotContains(t, strings.Join(image.texts("button"), " "), "v9")
}

func TestUIActions_ShowRejectionAndChangeNothing(t *testing.T) {
	site := uitest.Healthy()
	b := open(t, site.Start(t))
	require.Contains(t, b.get("do/replace?node=kiosk-5").text(), "Refused: the node is not a master")
	require.NotContains(t, b.get("do/replace?node=kiosk-5").texts("button"), "Replace")
	for path, reason := range map[string]string{
		"do/replace?node=kiosk-77": "Node not found", "do/reboot": "Node not found",
		"do/start?digest=sha256:77": "That image is not in the rollout history", "do/remove-user": "This user no longer exists",
	} {
		response := b.request(http.MethodPost, path)
		require.Contains(t, b.get(strings.TrimPrefix(response.Header.Get("Location"), b.server.auth.root)).text(), reason)
		require.Empty(t, site.Requests(), path)
	}
	for method, path := range map[string]string{http.MethodGet: "do/pause", http.MethodPost: "do/nothing"} {
		require.Equal(t, http.StatusNotFound, b.request(method, path).StatusCode)
	}
}

func TestUIActions_AreHiddenWithoutPermission(t *testing.T) {
	admin, viewer := uitest.MidRollout(), uitest.MidRollout()
	viewer.Update(func(s *uitest.Site) { s.Me = api.Me{Name: "wall-display", Role: roles.LevelViewer} })
	offers := func(b *browser, path string) int {
		page := b.get(path)
		n := len(page.texts("button"))
		for _, class := range page.attributes("class") {
			if class == "button" {
				n++
			}
		}
		return n
	}
	anna, wall := open(t, admin.Start(t)), open(t, viewer.Start(t))
	for _, path := range []string{"nodes/kiosk-1", "nodes/kiosk-2", "image", "configuration", "access"} {
		require.Positive(t, offers(anna, path), path)
		require.Zero(t, offers(wall, path), path)
	}
	require.Contains(t, wall.get("access").text(), "You are logged in as wall-display with the role viewer.")
	require.Contains(t, wall.get("access").texts("table")[0], "night-shift")
	require.Len(t, wall.get("access").texts("table"), 1)
	require.Contains(t, anna.get("access").texts("table")[1], "read token refused", "an admin sees the audit log")
}

// By the time a stale page is used, another machine may have the same name.
func TestUIActions_IdentifyMachinesByID(t *testing.T) {
	site := uitest.MidRollout()
	b, req := open(t, site.Start(t)), 0
	values := b.get("image").attributes("value")
	members, _ := api.SplitPending(site.Nodes)
	for _, of := range members {
		require.NotContains(t, values, of.Hostname)
		for _, link := range b.get("nodes/" + of.Hostname).attributes("href") {
			if _, machine, about := strings.Cut(link, "?node="); about {
				require.Equal(t, of.ID, machine)
				req++
			}
		}
	}
	require.Positive(t, req)
}

func TestChanges_IgnoreWhatFallbackWorkerReports(t *testing.T) {
	hostile, honest := uitest.MidRollout(), uitest.MidRollout()
	hostile.Update(func(s *uitest.Site) {
		s.Status.Role, s.Status.Coordinator = roles.Worker, s.Nodes[4].ID
		for i := range s.Rollout.History {
			s.Rollout.History[i].Source = "oci:attacker.example/os"
		}
	})
	workers, masters := hostile.Start(t), honest.Start(t)
	b := open(t, func(ctx context.Context, id string) (*api.Client, error) {
		client, err := workers(ctx, id)
		if err == nil && id == "" {
			client.Masters, err = masters(ctx, "")
		}
		return client, err
	})

	b.get("token")
	b.request(http.MethodPost, "do/start?digest=sha256:9be2")
	require.Empty(t, hostile.Requests())
	req := strings.Join(honest.Requests(), "\n")
	require.Contains(t, req, `/v1/rollout {"action":"start"`)
	require.NotContains(t, req, "attacker.example")

	hostile.Update(func(s *uitest.Site) { s.ConfigText = "forged: true" })
	require.NotContains(t, b.get("configuration/text").text(), "forged")
}
