package webui

import (
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/webui/uitest"
	"github.com/muster-edge/muster/roles"
)

func TestConfigurationPage_ShowsStatusOverridesAndFile(t *testing.T) {
	site := uitest.Healthy()
	site.Config.Overrides = []roles.Override{{Key: roles.OverrideRelease, Text: "v9", Author: "ben", Advice: "Set `a line`."}}
	b := open(t, site.Start(t))
	page := b.get("configuration").text()
	for _, want := range []string{"Applied by anna", "6 of 6 nodes are up to date", "upgrade.release: v9 (ben", "a line"} {
		require.Contains(t, page, want)
	}
	require.Equal(t, site.ConfigText, b.get("configuration/text").raw("pre"))

	fresh := uitest.Healthy()
	fresh.Update(func(s *uitest.Site) { s.Config.Revision = nil; s.Config.State = api.ConfigurationNone })
	require.Contains(t, open(t, fresh.Start(t)).get("configuration").text(), "Initial configuration")
}

func TestConfigurationUndo_PreviewsBeforeApplying(t *testing.T) {
	site := uitest.Healthy()
	b := open(t, site.Start(t))
	proposal := b.get("do/revert")
	require.Contains(t, proposal.texts("pre")[0], "+ - --kubelet-arg=max-pods=200")
	require.Contains(t, proposal.text(), "kiosk-4, kiosk-5 and kiosk-6: K3s restarts")
	require.Empty(t, site.Requests(), "a preview changes nothing")
	b.request(http.MethodPost, "do/revert?expected="+proposal.input("expected"))
	require.Len(t, site.Requests(), 1)
	require.Contains(t, site.Requests()[0], `{"action":"undo","expected_id":"3-51d07a5c31d0"}`)
}
