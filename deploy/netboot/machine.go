package netboot

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// Machine is how a machine is told from others: by its network cards. Its UUID is for people, because whole batches of
// mainboards have the same.
type Machine struct {
	UUID string   `json:"uuid,omitempty"`
	MACs []string `json:"macs"`
	// secret is what the installed system will show. The server knows its hash from the installer, so that nobody else
	// can call the machine installed, which would keep it from being installed.
	secret []byte
}

// LocalMachine is the machine that this runs on, with a new secret. One installation has one Machine: it asks for the
// [FetchConfig] and leaves the [Machine.Receipt].
func LocalMachine() (Machine, error) {
	nics, err := net.Interfaces()
	if err != nil {
		return Machine{}, fmt.Errorf("look at the network cards: %w", err)
	}
	m := Machine{secret: make([]byte, 32)}
	bootIf, err := kernelParam("BOOTIF")
	if err != nil {
		return Machine{}, err
	}
	for _, iface := range nics {
		if len(iface.HardwareAddr) != 6 || iface.Flags&net.FlagLoopback != 0 {
			continue
		}
		mac := iface.HardwareAddr.String()
		// Cards on USB move, and those of many servers' management controllers all have one address.
		at, _ := filepath.EvalSymlinks(filepath.Join("/sys/class/net", iface.Name)) // empty: it is gone already
		if strings.EqualFold(bootIf, "01-"+strings.ReplaceAll(mac, ":", "-")) || !strings.Contains(at, "/usb") {
			m.MACs = append(m.MACs, mac)
		}
	}
	if len(m.MACs) == 0 {
		return Machine{}, errors.New("this machine has no network card that its kernel knows")
	}
	m.MACs = m.MACs[:min(len(m.MACs), maxMACs)]
	_, _ = rand.Read(m.secret) // never fails
	if uuid, err := os.ReadFile("/sys/class/dmi/id/product_uuid"); err == nil {
		m.UUID = strings.ToLower(strings.TrimSpace(string(uuid)))
	}
	return m, nil
}

// ServerURL returns the URL of the server that this machine started from; empty if it started from a medium.
func ServerURL() (string, error) { return kernelParam("muster.netboot") }

// kernelParam returns the last value that the kernel's command line has for a name; empty: none.
func kernelParam(name string) (value string, err error) {
	line, err := os.ReadFile("/proc/cmdline")
	if err != nil {
		return "", fmt.Errorf("read the kernel's command line: %w", err)
	}
	for word := range strings.FieldsSeq(string(line)) {
		if v, ok := strings.CutPrefix(word, name+"="); ok {
			value = v
		}
	}
	return value, nil
}

const (
	maxMACs = 16
	maxUUID = 64
)

// validate makes the MAC addresses alike, or says what is wrong.
func (m *Machine) validate() error {
	if len(m.MACs) == 0 || len(m.MACs) > maxMACs || len(m.UUID) > maxUUID {
		return errors.New("this is no machine")
	}
	for i, text := range m.MACs {
		mac, err := net.ParseMAC(text)
		if err != nil || len(mac) != 6 {
			return errors.New("a MAC address is wrong")
		}
		m.MACs[i] = mac.String()
	}
	return nil
}

func (m *Machine) hasAnyMAC(macs []string) bool {
	return slices.ContainsFunc(macs, func(mac string) bool { return slices.Contains(m.MACs, mac) })
}

// Step is how far a machine is on its way to a node.
type Step string

// The steps. A machine that loses power begins anew.
const (
	StepRequesting Step = "requesting" // its firmware asks what to start
	StepLoading    Step = "loading"    // iPXE, then kernel and initrd
	StepBooting    Step = "booting"    // it loads the live system
	StepInstalling Step = "installing" // it has the configuration
	StepRestarting Step = "restarting" // its disk is written
	StepInstalled  Step = "installed"  // it has started from its disk
	StepJoined     Step = "joined"     // it is a node, healthy in its role
	// StepSkipped is a machine that cannot be installed and may have another system, which it starts.
	StepSkipped Step = "skipped"
)

// Installation is how far a machine is.
type Installation struct {
	Machine
	Hostname string    `json:"hostname"` // once the installed system says so
	Step     Step      `json:"step"`
	Since    time.Time `json:"since"`
	// ConfigFetches is how often the configuration was given away in the machine's name.
	ConfigFetches int      `json:"config_fetches"`
	WaitingFor    []string `json:"waiting_for"`
}

// IsDone says whether the machine starts from its disk from now on.
func (i Installation) IsDone() bool { return i.Step == StepInstalled || i.Step == StepJoined }

// Name is how people find the machine.
func (i Installation) Name() string {
	if i.Hostname != "" {
		return i.Hostname
	}
	return i.MACs[0]
}

// ReceiptFile is where the installer leaves the [Machine.Receipt] in /oem/muster of the installed system.
const ReceiptFile = "netboot.json"

// receipt is what the installed system needs to say that it is there.
type receipt struct {
	Server string `json:"server"`
	Machine
	Secret []byte `json:"secret"`
}

// Receipt is what the installed system needs for its [Report] to the server. Only root may read it.
func (m Machine) Receipt(server string) []byte {
	text, err := json.Marshal(receipt{server, m, m.secret})
	if err != nil {
		panic(err) // strings and bytes
	}
	return text
}
