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
	// webPort is the number of bootPort for TCP: one number for a firewall. It never changes, because machines come
	// back to it after the server was away.
	webPort = bootPort
	// maxMessageSize is what a machine says at once at most, in bytes. The door hears twice as much.
	maxMessageSize = 16 << 10
	scriptFile     = "boot.ipxe"
	// anyImage stands for the image's id where a machine asks for the script anew: the server may have another one by now.
	anyImage = "now"
)

func (s *server) httpServer() *http.Server {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /{image}/{card}/{file}", s.serveFile)
	mux.HandleFunc("POST /configuration", jsonHandler(s.handleConfig))
	mux.HandleFunc("POST /written", jsonHandler(s.handleWritten))
	mux.HandleFunc("POST /installed", jsonHandler(s.handleInstalled))
	return connlimit.NewHTTPServer(mux, nil)
}

// fileURL is where a machine finds a file. The image is in it, so that a machine that goes on with a file never gets
// the rest of another one.
func (s *server) fileURL(mac, file string) string { return s.urlOf(s.Files.Identity.ID, mac, file) }

func (s *server) urlOf(image, mac, file string) string {
	return fmt.Sprintf("%s/%.12s/%s/%s", s.baseURL(), image, strings.ReplaceAll(mac, ":", "-"), file)
}

// serveFile serves the image, which is public. The names are a list: nothing that is asked for becomes a path.
func (s *server) serveFile(w http.ResponseWriter, r *http.Request) {
	mac, err := net.ParseMAC(r.PathValue("card"))
	image, name := r.PathValue("image"), r.PathValue("file")
	current := image == fmt.Sprintf("%.12s", s.Files.Identity.ID) || (image == anyImage && name == scriptFile)
	if err != nil || len(mac) != 6 || !current {
		http.Error(w, "this server has another image now: restart the machine", http.StatusGone)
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
		s.Window.recordStep(macStr, StepBooting, "loads its live system")
	default:
		http.NotFound(w, r)
		return
	}
	f, err := os.Open(filepath.Join(s.Files.Dir, name))
	if err != nil {
		http.NotFound(w, r)
		return
	}
	defer f.Close() // only read
	info, err := f.Stat()
	if err != nil {
		http.NotFound(w, r)
		return
	}
	http.ServeContent(w, r, name, info.ModTime(), f) // also a part of it
}

// maxBootAttempts is how often iPXE tries before it looks for another system, 10 s and more each time.
const maxBootAttempts = 20

// script is what iPXE does. It does not give up: a machine that falls through to an empty disk waits for a person. But
// the machine may be somebody's who waits for their own system, after this server has ended: then it starts that, if
// there is one. A command that fails would end the script, but for what follows it.
func (s *server) script(mac string) string {
	line := []string{
		"root=" + s.fileURL(mac, LiveFile), "muster.slot=live", "muster.image=" + s.Files.Identity.ID,
		"ip=${netX/ip}::${netX/gateway}:${netX/netmask}:::", "BOOTIF=01-${netX/mac:hexhyp}",
		"muster.netboot=" + s.baseURL(), "net.ifnames=1", "panic=5",
	}
	if !strings.Contains(" "+s.Cmdline, " console=") {
		line = append(line, "console=tty1", "console=ttyS0,115200n8")
		if isARM64(s.Files.Identity.Platform) {
			line = append(line, "console=ttyAMA0,115200n8")
		}
	}
	initrds := []string{InitrdFile}
	if s.Files.HasModules {
		initrds = append(initrds, modulesFile)
	}
	var load strings.Builder
	for _, name := range initrds {
		line = append(line, "initrd="+name) // by which the kernel finds it under UEFI
		fmt.Fprintf(&load, "initrd %s || goto again\n", s.fileURL(mac, name))
	}
	return fmt.Sprintf(`#!ipxe
imgfree
set tries:int32 0 ||
kernel %s %s || goto again
%sboot ||
:again
echo Muster: cannot start from %s. Does muster deploy netboot or muster site open run there? Trying again in 10 s
sleep 10 ||
inc tries ||
iseq ${tries} %d && goto elsewhere ||
chain --replace %s || goto again
:elsewhere
iseq ${platform} efi && exit ||
sanboot --no-describe --drive 0x80 || goto again
`, s.fileURL(mac, KernelFile), strings.Join(append(line, strings.Fields(s.Cmdline)...), " "), load.String(), s.baseURL(),
		maxBootAttempts, s.urlOf(anyImage, mac, scriptFile))
}

// jsonHandler decodes what a machine says. What do returns as an error is for people at the machine's console.
func jsonHandler[T any, P interface {
	*T
	validate() error
}](do func(P) ([]byte, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		// Somebody in the network may look at a page whose author is anywhere, and wants the configuration.
		if r.Header.Get("Origin") != "" {
			http.Error(w, "machines have no browser", http.StatusForbidden)
			return
		}
		var req T
		text, err := io.ReadAll(r.Body)
		if err == nil {
			err = json.Unmarshal(sanitize.JSON(text, sanitize.Line), &req) // it goes to consoles
		}
		if err == nil {
			err = P(&req).validate()
		}
		if err != nil {
			http.Error(w, "this is not what a machine says", http.StatusBadRequest)
			return
		}
		resp, err := do(&req)
		switch {
		case errors.As(err, new(refusedError)):
			http.Error(w, err.Error(), http.StatusForbidden)
		case err != nil:
			http.Error(w, err.Error(), http.StatusInternalServerError)
		default:
			_, _ = w.Write(resp) // a machine that does not get it asks again
		}
	}
}

// configRequest is what a machine says that wants its configuration.
type configRequest struct {
	Machine
	Recipient string `json:"recipient"` // age recipient (X25519), whose key only the machine has
	Proof     []byte `json:"proof"`     // SHA-256 of Machine.secret
}

func (s *server) handleConfig(req *configRequest) ([]byte, error) {
	to, err := age.ParseX25519Recipient(req.Recipient)
	if err != nil || len(req.Proof) != 32 {
		return nil, refusedError("the machine's key is wrong: its image and this server do not fit together")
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

// restartReport is what an installer says before it restarts the machine.
type restartReport struct {
	Machine
	// Declined is why the machine is not installed; empty: its disk is written.
	Declined string `json:"declined,omitempty"`
}

// maxReasonLen in letters: all that a machine says must fit into maxMessageSize.
const maxReasonLen = 1000

func (s *server) handleWritten(req *restartReport) ([]byte, error) {
	if req.Declined != "" {
		s.Window.recordDeclined(req.Machine, req.Declined)
		return nil, nil
	}
	return nil, s.Window.recordWritten(req.Machine)
}

// statusReport is what an installed system says.
type statusReport struct {
	Machine
	Secret []byte `json:"secret"`
	State
}

func (s *server) handleInstalled(req *statusReport) ([]byte, error) {
	return nil, s.Window.recordInstalled(req.Machine, req.Secret, req.State)
}
