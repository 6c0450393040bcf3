package webui

import (
	"bytes"
	"io"
	"mime/multipart"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/webui/uitest"
)

// submitEditor submits the editor's form and returns the path that it redirects to.
func (b *browser) submitEditor(fields map[string]string, file string) string {
	b.t.Helper()
	var body bytes.Buffer
	form := multipart.NewWriter(&body)
	for name, value := range fields {
		require.NoError(b.t, form.WriteField(name, value))
	}
	name := ""
	if file != "" {
		name = "site.yaml"
	}
	part, err := form.CreateFormFile("file", name) // browsers send this part even if no file is selected
	require.NoError(b.t, err)
	_, err = io.WriteString(part, file)
	require.NoError(b.t, err)
	require.NoError(b.t, form.Close())
	response := b.request(http.MethodPost, "configuration/text", func(r *http.Request) {
		r.Body, r.ContentLength = io.NopCloser(&body), int64(body.Len())
		r.Header.Set("Content-Type", form.FormDataContentType())
	})
	require.Equal(b.t, http.StatusSeeOther, response.StatusCode)
	return strings.TrimPrefix(response.Header.Get("Location"), b.server.auth.root)
}

func TestConfigEditor_PreviewsBeforeApplying(t *testing.T) {
	site := uitest.Healthy()
	b := open(t, site.Start(t))
	require.Contains(t, b.get("configuration").text(), "Applied by anna")
	require.Contains(t, b.get("configuration").text(), "6 of 6 nodes are up to date")
	require.Equal(t, site.ConfigText, strings.TrimPrefix(b.get("configuration/text").raw("textarea"), "\n"))

	shown := b.submitEditor(map[string]string{"text": "#cloud-config\r\nusers: []\r\n", "base": "3-51d07a5c31d0", "canary": "kiosk-5"}, "")
	proposal := b.get(shown)
	require.Contains(t, proposal.texts("pre")[0], "+ - --kubelet-arg=max-pods=200")
	require.Contains(t, proposal.text(), "kiosk-4, kiosk-5 and kiosk-6: K3s restarts")
	require.NotContains(t, proposal.text(), "while you were editing")
	require.Empty(t, site.Requests(), "a preview changes nothing")
	expected := proposal.input("expected")
	require.Equal(t, "3-51d07a5c31d0", expected)
	response := b.request(http.MethodPost, shown+"&expected="+expected)
	require.Contains(t, response.Header.Get("Location"), "configuration?notice=")
	require.Len(t, site.Requests(), 1)
	require.Contains(t, site.Requests()[0], `{"action":"apply","text":"#cloud-config\nusers: []\n","canary":"kiosk-5","overwrite":true,"expected_id":"3-51d07a5c31d0"}`)
}

func TestConfigEditor_PrefersUploadedFile(t *testing.T) {
	site := uitest.Healthy()
	b := open(t, site.Start(t))
	b.request(http.MethodPost, b.submitEditor(map[string]string{"text": "of the page"}, "of the file\r\n"))
	require.Contains(t, site.Requests()[0], `"text":"of the file\r\n"`, "a file is not normalised")
	require.Equal(t, []string{"No changes; the site already has this configuration."}, b.get(b.submitEditor(map[string]string{"text": site.ConfigText}, "")).texts("li"))
}

func TestConfigEditor_KeepsDraftAfterError(t *testing.T) {
	site := uitest.Healthy()
	b := open(t, site.Start(t))
	page := b.get(b.submitEditor(map[string]string{"text": "wrong: 1"}, ""))
	require.Contains(t, page.text(), "wrong: this key is not known")
	require.NotContains(t, page.texts("button"), "Apply")
	again := ""
	for _, link := range page.attributes("href") {
		if strings.HasPrefix(link, "configuration/text?") {
			again = link
		}
	}
	require.Contains(t, b.get(again).raw("textarea"), "wrong: 1")
	require.Contains(t, b.get("do/configure?draft=7").text(), "This draft no longer exists")
}

func TestConfigEditor_WarnsAboutConcurrentChange(t *testing.T) {
	site := uitest.Healthy()
	b := open(t, site.Start(t))
	shown := b.submitEditor(map[string]string{"text": "mine", "base": "2-9be2"}, "")
	require.Contains(t, b.get(shown).text(), "The configuration changed while you were editing")
	viewer := uitest.Healthy()
	viewer.Update(func(s *uitest.Site) { s.Config.Revision = nil; s.Config.State = api.ConfigurationNone })
	require.Contains(t, open(t, viewer.Start(t)).get("configuration").text(), "No site-wide configuration")
}
