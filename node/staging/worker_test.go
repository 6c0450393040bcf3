package staging

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/bundle/store"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/internal/testcache"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/image"
)

// The test binary is its own worker. It runs the shell script in scriptEnv, or else serves the machine in machineEnv.
const (
	scriptEnv  = "STAGING_TEST_SCRIPT"
	machineEnv = "STAGING_TEST_MACHINE"
)

func TestMain(m *testing.M) {
	if len(os.Args) != 3 || os.Args[2] != WorkerCommand {
		os.Exit(m.Run())
	}
	if script := os.Getenv(scriptEnv); script != "" {
		log.Fatal(syscall.Exec("/bin/sh", []string{"sh", "-c", script}, os.Environ()))
	}
	dir := os.Getenv(machineEnv)
	stager := Stager{
		Machine: &upgrade.Machine{Root: dir, OEM: dir, Run: dir},
		Config:  config.Sources{Files: []string{filepath.Join(dir, "config.yaml")}},
		Cache:   filepath.Join(dir, "images"), PeerSocket: filepath.Join(dir, "no-agent"),
		Bundles: store.Store{Dir: filepath.Join(dir, store.DirName)},
	}
	if err := stager.ServeWorker(context.Background()); err != nil {
		log.Fatal(err)
	}
}

var client = Client{Log: slog.New(slog.DiscardHandler)}

// useMachine gives the test's workers a booted machine without disks, with this cloud-config.
func useMachine(t *testing.T, cloudConfig string) {
	testcache.DependOn(t, cosignTestdata, cosign3Testdata) // read by the workers
	dir := t.TempDir()
	t.Setenv(machineEnv, dir)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "config.yaml"), []byte("#cloud-config\n"+cloudConfig), 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "boot.json"), []byte(`{"slot":"active","image":"1"}`), 0o600))
}

func keyConfig(t *testing.T, name string) string {
	path, err := filepath.Abs(cosignTestdata + name)
	require.NoError(t, err)
	return "cosign-key: " + path + "\n"
}

const signedImage = "ocifile:" + cosignTestdata + "image"

func TestWorker_ResolvesSignedImage(t *testing.T) {
	useMachine(t, keyConfig(t, "ec.pub"))
	published, err := client.ResolveTag(t.Context(), signedImage)
	require.NoError(t, err)
	require.Regexp(t, "^sha256:[0-9a-f]{64}$", published.Image.Digest)
	require.NotEmpty(t, published.Claims)
}

const cosign3Testdata = cosignTestdata + "../cosign3/"

func TestWorker_ResolvesKeylessSignature(t *testing.T) {
	useMachine(t, "cosign-key: |\n  certificate-identity: release@example.com\n"+
		"  certificate-oidc-issuer: https://issuer.example\n  trusted-root: "+cosign3Testdata+"trusted_root.json\n")
	published, err := client.ResolveTag(t.Context(), "ocifile:"+cosign3Testdata+"saved")
	require.NoError(t, err)
	require.Equal(t, []map[string]string{{"channel": "stable", "seq": "11"}}, published.Claims)
}

func TestWorker_ReportsUnreadableSignatureWithItsImage(t *testing.T) {
	useMachine(t, keyConfig(t, "../cosign3/ec.pub"))
	layout := t.TempDir()
	require.NoError(t, os.CopyFS(layout, os.DirFS(cosign3Testdata+"saved")))
	intact, err := client.ResolveTag(t.Context(), "ocifile:"+layout)
	require.NoError(t, err)
	require.Empty(t, intact.Unreadable)

	blobs, err := filepath.Glob(layout + "/blobs/sha256/*")
	require.NoError(t, err)
	for _, blob := range blobs {
		data, err := os.ReadFile(blob)
		require.NoError(t, err)
		if strings.Contains(string(data), "dsseEnvelope") {
			require.NoError(t, os.Remove(blob))
		}
	}
	damaged, err := client.ResolveTag(t.Context(), "ocifile:"+layout)
	require.NoError(t, err)
	require.NotEmpty(t, damaged.Unreadable)
	require.Empty(t, damaged.Claims, "the release in the old format must not apply")
	require.Equal(t, intact.Image, damaged.Image)
}

func TestWorker_EnforcesTheMachinesPolicy(t *testing.T) {
	for name, c := range map[string]struct {
		config, source string
		err            error
		code           condition.Code
	}{
		"another key":         {keyConfig(t, "other.pub"), signedImage, image.ErrSignature, condition.ImageSignatureRejected},
		"no signature":        {keyConfig(t, "ec.pub"), "dir:" + t.TempDir(), image.ErrUnsigned, condition.ImageSignatureRejected},
		"missing key":         {"cosign: true\n", signedImage, ErrInvalid, condition.ImagePolicyInvalid},
		"unreadable config":   {"p2p: [1\n", signedImage, ErrInvalid, condition.ImagePolicyInvalid},
		"flag as a reference": {keyConfig(t, "ec.pub"), "--insecure", ErrInvalid, condition.ImagePolicyInvalid},
	} {
		t.Run(name, func(t *testing.T) {
			useMachine(t, c.config)
			_, stageErr := client.Stage(t.Context(), c.source, 0, false, nil)
			_, targetErr := client.StageTarget(t.Context(), c.source, 0)
			_, resolveErr := client.ResolveTag(t.Context(), c.source)
			for _, err := range []error{stageErr, targetErr, resolveErr} {
				require.ErrorIs(t, err, c.err)
				require.Equal(t, c.code, Condition("v2", err).Code)
			}
		})
	}
}

func TestWorker_FollowsNoTagWithoutKey(t *testing.T) {
	useMachine(t, "cosign: false\n")
	_, err := client.ResolveTag(t.Context(), signedImage)
	require.ErrorIs(t, err, ErrInvalid)
}

func TestWorker_ImportsNothingWithUnreadablePolicy(t *testing.T) {
	useMachine(t, "p2p: [1\n")
	_, err := client.ImportUSB(t.Context())
	require.ErrorIs(t, err, ErrInvalid)
}

func TestWorker_RejectsUnknownRequests(t *testing.T) {
	for _, line := range []string{`{"operation":"arm"}`, `{"operation":"stage","key":""}`, `{"rate":-1}`, `[`} {
		_, err := Stager{}.handle(t.Context(), []byte(line), nil)
		require.ErrorIs(t, err, ErrInvalid, line)
	}
}

func TestWorker_StopsWhenCancelled(t *testing.T) {
	useMachine(t, "upgrade: {allow-insecure-registries: true}\n")
	ctx, cancel := context.WithCancel(t.Context())
	registry := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		cancel()
		<-r.Context().Done()
	}))
	defer registry.Close()
	var steps []string
	source := "oci:" + registry.Listener.Addr().String() + "/os:v2"
	_, err := client.Stage(ctx, source, 0, false, func(p image.Progress) { steps = append(steps, p.Step) })
	require.ErrorIs(t, err, context.Canceled)
	require.NotEmpty(t, steps)
}

func TestClient_ReportsBrokenWorkers(t *testing.T) {
	const result = `echo '{"result":{"id":"2"}}'; `
	for name, c := range map[string]struct {
		script string
		err    error // nil: a *process.Error
		code   condition.Code
	}{
		"killed":                 {`kill -9 $$`, process.ErrKilled, condition.StagingWorkerKilled},
		"killed within a line":   {`printf '{"prog'; kill -9 $$`, process.ErrKilled, condition.StagingWorkerKilled},
		"crash":                  {`echo 'panic: oops' >&2; exit 2`, nil, condition.StagingFailed},
		"crash after the result": {result + `exit 2`, nil, condition.StagingFailed},
		"garbage":                {`echo garbage; cat`, ErrProtocol, condition.StagingFailed},
		"no output":              {`true`, ErrProtocol, condition.StagingFailed},
		"only progress":          {`echo '{"progress":{}}'`, ErrProtocol, condition.StagingFailed},
		"result of another type": {`echo '{"result":[]}'`, ErrProtocol, condition.StagingFailed},
		"two results":            {result + result, ErrProtocol, condition.StagingFailed},
	} {
		t.Run(name, func(t *testing.T) {
			t.Setenv(scriptEnv, c.script)
			_, err := client.Stage(t.Context(), "oci:os:v2", 0, false, nil)
			if c.err == nil {
				require.ErrorAs(t, err, new(*process.Error))
			} else {
				require.ErrorIs(t, err, c.err)
			}
			require.Equal(t, c.code, Condition("v2", err).Code)
		})
	}
}

func TestClient_DeliversProgressWarningsAndResult(t *testing.T) {
	t.Setenv(scriptEnv, `echo '{"progress":{"Step":"pull","Done":1,"Total":2}}'; echo '{"warning":"version skew"}'
		echo noise >&2; echo '{"result":{"slot":"staged","id":"2"}}'`)
	var logged strings.Builder
	var progress []image.Progress
	c := Client{Log: slog.New(slog.NewTextHandler(&logged, nil))}
	result, err := c.Stage(t.Context(), "oci:os:v2", 0, false, func(p image.Progress) { progress = append(progress, p) })
	require.NoError(t, err)
	require.Equal(t, upgrade.Result{Slot: upgrade.Staged, ID: "2"}, result)
	require.Equal(t, []image.Progress{{Step: "pull", Done: 1, Total: 2}}, progress)
	require.Contains(t, logged.String(), "version skew")
}

// throughWorker returns err as a client receives it.
func throughWorker(t *testing.T, err error) error {
	line, err := json.Marshal(message{Error: newWorkerError(err)})
	require.NoError(t, err)
	received, err := decodeMessage(line)
	require.NoError(t, err)
	return received.Error
}

func TestWorkerError_KeepsEachSentinel(t *testing.T) {
	for name, sentinel := range sentinels {
		original := fmt.Errorf("pull: %w", sentinel)
		received := throughWorker(t, original)
		for otherName, other := range sentinels {
			require.Equal(t, name == otherName, errors.Is(received, other), "%s is %s", name, otherName)
		}
		require.Equal(t, Condition("v2", original), Condition("v2", received))
	}
}

func TestCondition_DistinguishesCauses(t *testing.T) {
	for code, err := range map[condition.Code]error{
		condition.ImageCacheFull:       syscall.ENOSPC,
		condition.ImageTooLarge:        upgrade.ErrNoSpace,
		condition.ImageUnbootable:      upgrade.ErrContract,
		condition.ImageCorrupt:         image.ErrDigest,
		condition.ImageNotFound:        image.ErrNotFound,
		condition.StagingBusy:          upgrade.ErrBusy,
		condition.RegistryUnreachable:  image.ErrUnreachable,
		condition.RegistryAccessDenied: errors.Join(image.ErrUnreachable, image.ErrDenied),
		condition.RegistryUntrusted:    errors.Join(image.ErrDenied, image.ErrNoTLS),
		condition.StagingFailed:        errors.New("anything else"),
	} {
		require.Equal(t, code, Condition("v2", throughWorker(t, err)).Code)
	}
}

func FuzzDecodeRequest(f *testing.F) {
	f.Add([]byte(`{"operation":"stage","source":"oci:os:v2\n","rate":5}`))
	f.Fuzz(func(t *testing.T, line []byte) {
		req, err := decodeRequest(line)
		if err != nil {
			require.ErrorIs(t, err, ErrInvalid)
			return
		}
		encoded, err := json.Marshal(req)
		require.NoError(t, err)
		require.NotContains(t, string(encoded), "\n")
		again, err := decodeRequest(encoded)
		require.NoError(t, err)
		require.Equal(t, req, again)
	})
}

func FuzzDecodeMessage(f *testing.F) {
	f.Add([]byte(`{"progress":{"Step":"pull","Done":1,"Total":2}}`))
	f.Add([]byte(`{"result":{"id":"2"}}`))
	f.Add([]byte(`{"error":{"message":"m","causes":["denied","no-tls","unknown"]}}`))
	f.Fuzz(func(t *testing.T, line []byte) {
		m, err := decodeMessage(line)
		if err != nil {
			require.ErrorIs(t, err, ErrProtocol)
			return
		}
		if m.Error != nil {
			require.Contains(t, m.Error.Error(), m.Error.Message)
			require.Equal(t, m.Error.Message, Condition("v2", m.Error).Args["error"])
		}
	})
}
