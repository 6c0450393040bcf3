package helm

import (
	"bytes"
	"compress/gzip"
	"encoding/base64"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/redact"
	"github.com/muster-edge/muster/k3s/kubeapi"
)

func TestRedact_HidesOtherValuesToo(t *testing.T) {
	chart := Chart{Values: "password: current", Sensitive: []string{"", "---\npassword: rejected\n"}}
	require.Equal(t, "[redacted] or [redacted]", redact.Values("current or rejected", chart.secrets()))
}

func TestRun_KillsAHelmThatHangs(t *testing.T) {
	s := session{Client: &Client{Dir: filepath.Join(t.TempDir(), "home")}, binary: "/bin/sh"}
	script := filepath.Join(t.TempDir(), "hang")
	require.NoError(t, os.WriteFile(script, []byte("exec /bin/sleep 600"), 0o600))
	_, err := s.run(t.Context(), time.Millisecond, script, Chart{Archive: func() (string, error) { return "", nil }},
		func([]byte) ([]byte, error) { return nil, nil })
	require.ErrorIs(t, err, errHelmFailed)
	require.ErrorContains(t, err, "did not finish within 1ms")
	require.NoDirExists(t, s.Dir)
}

func TestParseManifest_FindsEveryNamedObject(t *testing.T) {
	objects, err := parseManifest([]byte(`
# Source: empty.yaml
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: web}}
---
apiVersion: v1
kind: List
items: [{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data, namespace: other}}, 7]
---
{apiVersion: batch/v1, kind: Job, metadata: {generateName: job-}}
`), "shop")
	require.NoError(t, err)
	require.Len(t, objects, 2)
	require.Equal(t, objectKey{kubeapi.KindDeployment, "shop", "web"}, objects[0].key())
	require.Equal(t, objectKey{"PersistentVolumeClaim", "other", "data"}, objects[1].key())
}

func FuzzDecodeRecord(f *testing.F) {
	f.Add([]byte(`{"manifest": "kind: List\nitems: [{kind: Pod, apiVersion: v1, metadata: {name: a}}]"}`))
	f.Add([]byte(`{"manifest": "kind: Pod\napiVersion: a/b/c\nmetadata: 7"}`))
	f.Fuzz(func(t *testing.T, text []byte) {
		var packed bytes.Buffer
		w := gzip.NewWriter(&packed)
		_, err := w.Write(text)
		require.NoError(t, err)
		require.NoError(t, w.Close())
		for _, payload := range [][]byte{text, []byte(base64.StdEncoding.EncodeToString(packed.Bytes()))} {
			r, _ := decodeRecord(payload, "shop")
			for _, o := range r.objects {
				require.NotEmpty(t, o.key().name)
			}
			definedAPIs(r.objects)
		}
	})
}
