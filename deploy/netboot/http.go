package netboot

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"

	"filippo.io/age"

	"github.com/muster-edge/muster/internal/connlimit"
	"github.com/muster-edge/muster/internal/sanitize"
)

const (
	// webPort is the TCP port with the same number as bootPort, to simplify firewall rules. It never changes, because
	// machines reconnect to it after a server restart.
	webPort = bootPort
	// maxMessageSize limits a message from a machine, in bytes. The connlimit HTTP server accepts twice as much.
	maxMessageSize = 16 << 10
	scriptFile     = "boot.ipxe"
	// anyImage replaces the image ID when a machine requests the script again, because the server's image may have
	// changed.
	anyImage = "now"
)

func (s *server) httpServer() *http.Server {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /{image}/{mac}/{file}", s.serveFile)
	mux.HandleFunc("POST /configuration", jsonHandler(s.handleConfig))
	mux.HandleFunc("POST /written", jsonHandler(s.handleWritten))
	mux.HandleFunc("POST /installed", jsonHandler(s.handleInstalled))
	return connlimit.NewHTTPServer(mux, nil)
}

// fileURL returns the URL of a boot file. It includes the image ID, so that a resumed download never mixes two images.
func (s *server) fileURL(mac, file string) string { return s.urlOf(s.Files.Identity.ID, mac, file) }

func (s *server) urlOf(image, mac, file string) string {
	return fmt.Sprintf("%s/%.12s/%s/%s", s.baseURL(), image, strings.ReplaceAll(mac, ":", "-"), file)
}

// serveFile serves the boot files, which are public. Names are checked against an allowlist before they are used as
// paths.
func (s *server) serveFile(w http.ResponseWriter, r *http.Request) {
	mac, err := net.ParseMAC(r.PathValue("mac"))
	image, name := r.PathValue("image"), r.PathValue("file")
	current := image == fmt.Sprintf("%.12s", s.Files.Identity.ID) || (image == anyImage && name == scriptFile)
	if err != nil || len(mac) != 6 || !current {
		http.Error(w, "the server now serves a different image; reboot the machine", http.StatusGone)
		return
	}
	macStr := mac.String()
	if loader, ok := s.Loaders[name]; ok {
		s.Window.recordStep(macStr, StepLoading, loadingMessage)
		http.ServeContent(w, r, name, time.Time{}, bytes.NewReader(loader))
		return
	}
	switch name {
	case scriptFile:
		s.Window.recordStep(macStr, StepLoading, loadingMessage)
		http.ServeContent(w, r, name, time.Time{}, strings.NewReader(s.script(macStr)))
		return
	case KernelFile, InitrdFile, modulesFile:
	case LiveFile:
		s.Window.recordStep(macStr, StepBooting, "loading the live system")
	default:
		http.NotFound(w, r)
		return
	}
	f, err := os.Open(filepath.Join(s.Files.Dir, name))
	if err != nil {
		http.NotFound(w, r)
		return
	}
	defer f.Close() // read-only
	info, err := f.Stat()
	if err != nil {
		http.NotFound(w, r)
		return
	}
	http.ServeContent(w, r, name, info.ModTime(), f) // supports range requests
}

// maxBootAttempts is the number of iPXE attempts, at least 10 s apart, before it tries to boot another OS.
const maxBootAttempts = 20

// script returns the iPXE script. It retries forever, because a machine that falls through to an empty disk needs
// manual intervention. But a user may be waiting for the machine's own OS after this server has exited, so the script
// eventually tries that as well. The "||" after a command keeps a failure from aborting the script.
func (s *server) script(mac string) string {
	line := []string{
		"root=" + s.fileURL(mac, LiveFile), "muster.slot=live", "muster.image=" + s.Files.Identity.ID,
		"ip=${netX/ip}::${netX/gateway}:${netX/netmask}:::", "BOOTIF=01-${netX/mac:hexhyp}",
		"muster.netboot=" + s.baseURL(), "net.ifnames=1", "panic=5",
	}
	extra := strings.TrimSpace(s.Files.Cmdline + " " + s.Cmdline)
	// On a PC, muster-init decides whether the serial port is a console.
	if isARM64(s.Files.Identity.Platform) && !strings.Contains(" "+extra, " console=") {
		line = append(line, "console=tty1", "console=ttyS0,115200n8", "console=ttyAMA0,115200n8")
	}
	initrds := []string{InitrdFile}
	if s.Files.HasModules {
		initrds = append(initrds, modulesFile)
	}
	var load strings.Builder
	for _, name := range initrds {
		line = append(line, "initrd="+name) // the kernel needs this to find it under UEFI
		fmt.Fprintf(&load, "initrd %s || goto again\n", s.fileURL(mac, name))
	}
	return fmt.Sprintf(`#!ipxe
imgfree
set tries:int32 0 ||
kernel %s %s || goto again
%sboot ||
:again
echo Muster: cannot boot from %s. Is muster deploy netboot or muster site open running there? Retrying in 10 s
sleep 10 ||
inc tries ||
iseq ${tries} %d && goto elsewhere ||
chain --replace %s || goto again
:elsewhere
iseq ${platform} efi && exit ||
sanboot --no-describe --drive 0x80 || goto again
`, s.fileURL(mac, KernelFile), strings.Join(append(line, strings.Fields(extra)...), " "), load.String(), s.baseURL(),
		maxBootAttempts, s.urlOf(anyImage, mac, scriptFile))
}

// jsonHandler decodes and validates a request, and passes it to do. Errors from do are shown on the machine's console.
func jsonHandler[T any, P interface {
	*T
	validate() error
}](do func(P) ([]byte, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		// Reject browsers: a malicious web page opened on this LAN could otherwise request the configuration.
		if r.Header.Get("Origin") != "" {
			http.Error(w, "browser requests are not allowed", http.StatusForbidden)
			return
		}
		var req T
		text, err := io.ReadAll(r.Body)
		if err == nil {
			err = json.Unmarshal(sanitize.JSON(text, sanitize.Line), &req) // the strings are printed to consoles
		}
		if err == nil {
			err = P(&req).validate()
		}
		if err != nil {
			http.Error(w, "malformed request", http.StatusBadRequest)
			return
		}
		resp, err := do(&req)
		switch {
		case errors.As(err, new(refusedError)):
			http.Error(w, err.Error(), http.StatusForbidden)
		case err != nil:
			http.Error(w, err.Error(), http.StatusInternalServerError)
		default:
			_, _ = w.Write(resp) // the machine retries if the response is lost
		}
	}
}

// configRequest is a machine's request for its configuration.
type configRequest struct {
	Machine
	Recipient string `json:"recipient"` // age recipient (X25519), whose key only the machine has
	Proof     []byte `json:"proof"`     // SHA-256 of Machine.secret
}

func (s *server) handleConfig(req *configRequest) ([]byte, error) {
	to, err := age.ParseX25519Recipient(req.Recipient)
	if err != nil || len(req.Proof) != 32 {
		return nil, refusedError("invalid machine key; the machine's image is incompatible with this server")
	}
	var sealed bytes.Buffer
	w, err := age.Encrypt(&sealed, to)
	if err == nil {
		_, err = w.Write(s.Config)
	}
	if err == nil {
		err = w.Close()
	}
	if err == nil {
		err = s.Window.admit(req.Machine, req.Proof)
	}
	return sealed.Bytes(), err
}

// restartReport is sent by an installer before it reboots the machine.
type restartReport struct {
	Machine
	// Declined is why the machine was not installed. It is empty if the disk was written.
	Declined string `json:"declined,omitempty"`
}

// maxReasonLen is in characters, and keeps a report within maxMessageSize.
const maxReasonLen = 1000

func (s *server) handleWritten(req *restartReport) ([]byte, error) {
	if req.Declined != "" {
		s.Window.recordDeclined(req.Machine, req.Declined)
		return nil, nil
	}
	return nil, s.Window.recordWritten(req.Machine)
}

// statusReport is sent by an installed system.
type statusReport struct {
	Machine
	Secret []byte `json:"secret"`
	State
}

func (s *server) handleInstalled(req *statusReport) ([]byte, error) {
	return nil, s.Window.recordInstalled(req.Machine, req.Secret, req.State)
}
