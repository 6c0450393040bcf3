package netboot

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/connlimit"
	"github.com/muster-edge/muster/upgrade/image"
)

var testID = strings.Repeat("5e", 32)

const testConfig = "#cloud-config\np2p: {network_token: muster1-secret}\n"

// testServer returns a server that does not listen on any port.
func testServer(t testing.TB, machines int) *server {
	t.Helper()
	d := newFixture(t)
	dir := filepath.Dir(d.path)
	for name, text := range map[string]string{KernelFile: "a kernel", InitrdFile: "an initrd", LiveFile: "0123456789"} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	return newServer(Options{
		Interface: Interface{Name: "lan0", Address: netip.MustParsePrefix("10.77.0.1/24")},
		Loaders:   Loaders{biosLoader: []byte("iPXE for a BIOS"), uefiLoader: []byte("iPXE for UEFI")},
		Files:     Files{Identity: image.Identity{ID: testID, Platform: testPlatform}, Dir: dir},
		Config:    []byte(testConfig), Window: d.open(machines),
	})
}

func startHTTP(t *testing.T, s *server) string {
	t.Helper()
	l, err := connlimit.New(maxConns, nil).Listen(t.Context(), "tcp4", "127.0.0.1:0")
	require.NoError(t, err)
	web := s.httpServer()
	served := make(chan error)
	go func() { served <- web.Serve(l) }()
	t.Cleanup(func() {
		require.NoError(t, web.Close())
		require.ErrorIs(t, <-served, http.ErrServerClosed)
	})
	return "http://" + l.Addr().String()
}

func get(t *testing.T, url, part string) (int, string) {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, nil)
	require.NoError(t, err)
	if part != "" {
		r.Header.Set("Range", part)
	}
	resp, err := http.DefaultClient.Do(r)
	require.NoError(t, err)
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	require.NoError(t, err)
	return resp.StatusCode, string(body)
}

func TestNetbootHTTP_EncryptsConfigToMachine(t *testing.T) {
	s := testServer(t, 1)
	var wire bytes.Buffer
	inner := s.httpServer().Handler
	h := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body) // the handler reports a bad body
		r.Body = io.NopCloser(bytes.NewReader(body))
		resp := httptest.NewRecorder()
		inner.ServeHTTP(resp, r)
		wire.Write(body)
		wire.Write(resp.Body.Bytes())
		w.WriteHeader(resp.Code)
		_, _ = w.Write(resp.Body.Bytes())
	}))
	defer h.Close()
	m := testMachine(0)
	m.secret = []byte("what the installed system shows")
	got, err := FetchConfig(t.Context(), h.URL, m)
	require.NoError(t, err)
	require.Equal(t, testConfig, string(got))
	require.NotContains(t, wire.String(), "muster1-secret")
	require.NotContains(t, wire.String(), "d2hhdCB0aGUgaW5zdGFsbGVk", "the machine's secret stays with it") // base64

	_, err = FetchConfig(t.Context(), h.URL, testMachine(1))
	require.ErrorIs(t, err, ErrRefused)
	require.ErrorContains(t, err, "raise it with --max")
	require.NoError(t, ReportWritten(t.Context(), h.URL, m))
	require.Equal(t, StepRestarting, s.Window.Installations()[0].Step)

	require.NoError(t, ReportDeclined(t.Context(), h.URL, testMachine(1), "/dev/sda holds Windows"+strings.Repeat("\n", maxMessageSize)))
	last := s.Window.Installations()[1]
	require.Equal(t, StepSkipped, last.Step)
	require.Contains(t, last.WaitingFor[0], "Windows")
}

func TestNetbootHTTP_ServesOnlyBootFiles(t *testing.T) {
	s := testServer(t, 1)
	url := startHTTP(t, s)
	at := url + strings.TrimPrefix(s.fileURL(testMAC(0), ""), s.baseURL())
	for name, want := range map[string]string{
		KernelFile: "a kernel", InitrdFile: "an initrd", LiveFile: "0123456789", biosLoader: "iPXE for a BIOS",
	} {
		code, body := get(t, at+name, "")
		require.Equal(t, http.StatusOK, code)
		require.Equal(t, want, body)
	}
	code, body := get(t, at+LiveFile, "bytes=4-")
	require.Equal(t, http.StatusPartialContent, code)
	require.Equal(t, "456789", body, "an interrupted download resumes")
	for _, path := range []string{
		at, at + WindowFile, at + "..%2f" + WindowFile, at + "%2fetc%2fpasswd", at + modulesFile, url,
		url + "/configuration",
		strings.Replace(at, "5e5e", "0000", 1) + LiveFile, strings.Replace(at, "52-54", "..", 1) + LiveFile,
	} {
		code, _ := get(t, path, "")
		require.Contains(t, []int{http.StatusNotFound, http.StatusGone, http.StatusMethodNotAllowed}, code, path)
	}
}

func TestIPXEScript_PointsToBootFiles(t *testing.T) {
	s := testServer(t, 1)
	s.Files.HasModules, s.Files.Cmdline, s.Cmdline = true, "console=ttyS1", "quiet"
	at := "http://10.77.0.1:4011/5e5e5e5e5e5e/52-54-00-4d-55-00/"
	require.Equal(t, `#!ipxe
imgfree
set tries:int32 0 ||
kernel `+at+`vmlinuz root=`+at+`live.img muster.slot=live muster.image=`+testID+
		` ip=${netX/ip}::${netX/gateway}:${netX/netmask}::: BOOTIF=01-${netX/mac:hexhyp}`+
		` muster.netboot=http://10.77.0.1:4011 net.ifnames=1 panic=5 initrd=initrd initrd=modules console=ttyS1 quiet || goto again
initrd `+at+`initrd || goto again
initrd `+at+`modules || goto again
boot ||
:again
echo Muster: cannot boot from http://10.77.0.1:4011. Is muster deploy netboot or muster site open running there? Retrying in 10 s
sleep 10 ||
inc tries ||
iseq ${tries} 20 && goto elsewhere ||
chain --replace http://10.77.0.1:4011/now/52-54-00-4d-55-00/boot.ipxe || goto again
:elsewhere
iseq ${platform} efi && exit ||
sanboot --no-describe --drive 0x80 || goto again
`, s.script(testMAC(0)))
}

func FuzzMachineRequest(f *testing.F) {
	f.Add("/configuration", `{"uuid":"u","macs":["52:54:00:4d:55:01"],"recipient":"age1","proof":"AA=="}`)
	f.Add("/installed", `{"macs":["52:54:00:4d:55:01"],"secret":"AA==","joined":true,"conditions":[{"type":"X","reason":"X","message":"x"}]}`)
	f.Add("/written", `null`)
	f.Add("/written", `{"macs":["52:54:00:4d:55:01"],"declined":"it holds data"}`)
	s := testServer(f, 1)
	h := s.httpServer().Handler
	f.Fuzz(func(t *testing.T, path, body string) {
		if path != "/configuration" && path != "/installed" && path != "/written" {
			return
		}
		resp := httptest.NewRecorder()
		h.ServeHTTP(resp, httptest.NewRequest(http.MethodPost, path, strings.NewReader(body)))
		require.NotContains(t, resp.Body.String(), "muster1-secret")
		if path == "/configuration" && resp.Code == http.StatusOK {
			require.True(t, strings.HasPrefix(resp.Body.String(), "age-encryption.org/"))
		}
		if path == "/installed" {
			require.NotEqual(t, http.StatusOK, resp.Code, "the fuzzer does not know a secret")
		}
	})
}

func TestNetbootHTTP_RejectsBrowserRequests(t *testing.T) {
	s := testServer(t, 1)
	r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, startHTTP(t, s)+"/configuration", strings.NewReader("{}"))
	require.NoError(t, err)
	r.Header.Set("Origin", "http://elsewhere.example:4011") // DNS rebinding
	resp, err := http.DefaultClient.Do(r)
	require.NoError(t, err)
	require.NoError(t, resp.Body.Close())
	require.Equal(t, http.StatusForbidden, resp.StatusCode)
}

func TestNetbootHTTP_RejectsOversizedRequests(t *testing.T) {
	url := startHTTP(t, testServer(t, 1))
	m := testMachine(0)
	m.UUID = strings.Repeat("u", connlimit.MaxRequestSize)
	_, err := FetchConfig(t.Context(), url, m)
	require.Error(t, err)
	require.False(t, errors.Is(err, ErrRefused))
}
