package node

import (
	"archive/zip"
	"bytes"
	"encoding/base64"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/client/support"
	"github.com/muster-edge/muster/internal/systemtest"
)

// plantedSecrets is a configuration with a secret in every possible place, and with a failure wherever an error could
// quote one.
const plantedSecrets = `
  auto: {ha: {external_db: "postgres://u:S3cret@db.example/k3s"}}
k3s-agent: {args: [--kubelet-arg=token=S3cret], env: {PASSWORD: S3cret}}
notify:
  webhook: http://u:S3cret@127.0.0.1:1/S3cret?token=S3cret
  secret: whsec_S3cretS3cretS3cretS3cretS3cretS3cret
  heartbeat: http://127.0.0.1:1/S3cret
  events: [stage, phase]
users: [{name: ops, passwd: S3cret}]
stages:
  kairos-agent.bootstrap:
    - name: download
      downloads: [{path: %s, url: "https://u:S3cret@127.0.0.1:1/S3cret?token=S3cret"}]
    - name: command
      commands: ["echo S3cret; exit 3"]
`

func TestSupportBundle_ContainsExpectedFilesAndNoSecrets(t *testing.T) {
	dir, shared := t.TempDir(), testToken(t)
	journal := filepath.Join(dir, "journal")
	log, err := os.Create(journal)
	require.NoError(t, err)
	defer log.Close()
	_, err = log.WriteString("what a program that the agent started prints: S3cret\n" +
		`time="2026-12-21T20:00:00Z" level=error msg="Get http://127.0.0.1/S3cret"` + "\n") // as yip's own logger does
	require.NoError(t, err)
	script := fmt.Appendf(nil, "#!/bin/sh\ncat %s\n", journal)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "journalctl"), script, 0o755))
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))

	base := loopbackConfig(shared, "", 1)
	planted, warnings := loadTestConfig(t, strings.Replace(base, "k3s: {enabled: false}\n", "", 1)+
		fmt.Sprintf(plantedSecrets, filepath.Join(dir, "file"))+"k3s: {enabled: false, env: {PASSWORD: S3cret}}\n")
	require.Len(t, warnings, 1, "K3s is off, so its keys have no effect")
	require.NotContains(t, fmt.Sprint(warnings), "S3cret")
	a := newTestAgent(t, "box", base)
	planted.P2P.DisableDHT = true // tests must not use the Internet
	a.opts.Config = planted
	a.opts.Log = slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelDebug}))
	a.start()
	a.waitUntil("running, and its webhook failed", func() bool {
		return a.phase().Phase == api.PhaseRunning && !a.notifier.Failure().IsZero()
	})

	c := a.client()
	defer c.Close()
	var text bytes.Buffer
	failed, err := support.Write(t.Context(), &text, []support.Machine{
		{Name: "box", Client: c}, {Name: "../gone", Client: api.NewClient(dir)},
	}, support.Options{})
	require.NoError(t, err)
	require.Len(t, failed, 1)
	require.Contains(t, failed[0], "__gone: cannot reach the agent")

	secrets := []string{"S3cret", shared}
	raw, err := os.ReadFile(filepath.Join(a.opts.StateDir, "wireguard.key"))
	require.NoError(t, err)
	secrets = append(secrets, strings.TrimSpace(string(raw)),
		base64.StdEncoding.EncodeToString(a.identity.Ed25519().Seed()))

	bundle, err := zip.NewReader(bytes.NewReader(text.Bytes()), int64(text.Len()))
	require.NoError(t, err)
	var names []string
	for _, f := range bundle.File {
		names = append(names, f.Name)
		r, err := f.Open()
		require.NoError(t, err)
		content, err := io.ReadAll(r)
		require.NoError(t, err)
		require.NotEmpty(t, content, f.Name)
		for _, secret := range secrets {
			require.NotContains(t, string(content), secret, f.Name)
		}
		if f.Name == "box/agent.log" {
			require.Contains(t, string(content), "stage failed", "errors are there")
		}
	}
	require.Equal(t, []string{
		"box/why.txt", "box/status.json", "box/nodes.json", "box/events.json", "box/ledger.json", "box/rollout.json",
		"box/metrics.txt", "box/machine.json", "box/agent.log", "failed.txt",
	}, names)

	_, err = support.Write(t.Context(), io.Discard, []support.Machine{{Name: "gone", Client: api.NewClient(dir)}}, support.Options{})
	require.ErrorContains(t, err, "cannot reach the agent")
}

func TestSupportBundle_AddsAllPagesOfJournalOnRequest(t *testing.T) {
	dir := t.TempDir()
	// The first entry of the whole journal fills a page.
	systemtest.WriteExecutable(t, filepath.Join(dir, "journalctl"), []byte(`#!/bin/sh
case "$*" in
*"-u k3s"*) echo '{"MESSAGE":"from K3s"}' ;;
*--after-cursor=first*) echo '{"SYSLOG_IDENTIFIER":"logger","MESSAGE":"second page"}' ;;
*) printf '{"__CURSOR":"first","MESSAGE":"%0300000d"}' 0 ;;
esac`))
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	a := newTestAgent(t, "box", loopbackConfig(testToken(t), "", 1))
	a.start()
	a.waitUntil("running", func() bool { return a.phase().Phase == api.PhaseRunning })
	c := a.client()
	defer c.Close()

	var text bytes.Buffer
	_, err := support.Write(t.Context(), &text, []support.Machine{{Name: "box", Client: c}}, support.Options{Journal: true})
	require.NoError(t, err)
	bundle, err := zip.NewReader(bytes.NewReader(text.Bytes()), int64(text.Len()))
	require.NoError(t, err)
	for name, end := range map[string]string{"box/k3s.log": " from K3s\n", "box/journal.log": " logger: second page\n"} {
		content, err := fs.ReadFile(bundle, name)
		require.NoError(t, err)
		require.True(t, strings.HasSuffix(string(content), end), name)
	}
}
