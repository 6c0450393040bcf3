package identity

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/muster-edge/muster/internal/process"
)

// HardwareIDEnv is the environment variable that overrides the hardware identifiers. Lab nodes need it because they
// share one machine.
const HardwareIDEnv = "MUSTER_HARDWARE_ID"

// hardwareMACEnv gives a machine with [HardwareIDEnv] a MAC address. A lab node's NIC is a veth, which has no permanent
// address.
const hardwareMACEnv = "MUSTER_HARDWARE_MAC"

// ErrNoHardware means that the machine has no usable hardware identifier.
var ErrNoHardware = errors.New("no DMI UUID, serial number or MAC address to bind the node identity to; set " +
	HardwareIDEnv)

// Hardware identifies a machine.
type Hardware struct {
	// ID is "dmi:" followed by the DMI UUID, "dt:" followed by the device tree's serial number on boards without DMI,
	// or "env:" followed by the override.
	ID string `json:"id,omitempty"`
	// MACs are the permanent addresses of the NICs, sorted.
	MACs []string `json:"macs,omitempty"`
}

// ReadHardware returns this machine's identifiers, or [ErrNoHardware] if it has none. Reading DMI requires root.
func ReadHardware() (Hardware, error) {
	if id := strings.TrimSpace(os.Getenv(HardwareIDEnv)); id != "" {
		hw := Hardware{ID: "env:" + id}
		if text := os.Getenv(hardwareMACEnv); text != "" {
			mac, _ := net.ParseMAC(text) // empty on error
			if len(mac) != 6 {
				return Hardware{}, fmt.Errorf("%s must be a MAC address such as 52:54:00:12:34:56", hardwareMACEnv)
			}
			hw.MACs = []string{mac.String()}
		}
		return hw, nil
	}
	return readHardware("/")
}

const (
	nicTimeout      = 2 * time.Minute // the default of `udevadm settle`
	nicPollInterval = 250 * time.Millisecond
)

// WaitForNICs delays a machine that only its NICs identify, until one that the identity in dir is bound to has
// appeared, or any if there is no identity. Drivers load one by one during boot, and until then [Open] would fail or
// mistake the disk for a clone. It gives up after two minutes. The only error is that of ctx.
func WaitForNICs(ctx context.Context, dir string, log *slog.Logger) error {
	return waitForNICs(ctx, dir, log, ReadHardware)
}

func waitForNICs(ctx context.Context, dir string, log *slog.Logger, read func() (Hardware, error)) error {
	record, _ := readIdentity(filepath.Join(dir, File)) // Open reports the error
	identified := func() bool {
		hw, err := read()
		return err == nil && (hw.ID != "" || record.Hardware.IsSameMachine(hw))
	}
	if identified() {
		return nil
	}
	log.Info("waiting for a NIC that identifies this machine", "macs", record.Hardware.MACs, "timeout", nicTimeout)
	for deadline := time.Now().Add(nicTimeout); !identified() && time.Now().Before(deadline); {
		if err := process.Sleep(ctx, nicPollInterval); err != nil {
			return err
		}
	}
	return nil
}

// MaxSerialLength limits the result of [ReadSerial], in bytes.
const MaxSerialLength = 64

// ReadSerial returns the serial number on the machine's label, or "" if the firmware has none. It is only shown to
// users: vendors often ship a placeholder, so it identifies nothing.
func ReadSerial() string {
	serial := os.Getenv(HardwareIDEnv)
	for _, path := range []string{"/sys/class/dmi/id/product_serial", "/sys/firmware/devicetree/base/serial-number"} {
		text, _ := os.ReadFile(path) // missing or unreadable
		serial = cmp.Or(serial, strings.Trim(string(text), "\x00 \n"))
	}
	if !IsSerial(serial) {
		return ""
	}
	return serial
}

// IsSerial reports whether text is printable ASCII of at most MaxSerialLength bytes.
func IsSerial(text string) bool {
	return len(text) <= MaxSerialLength && !strings.ContainsFunc(text, func(r rune) bool { return r < ' ' || r > '~' })
}

// IsSameMachine reports whether h and other describe the same machine. If both have the same kind of ID, it compares
// the IDs. Otherwise one common MAC is enough, because NICs are added and replaced but belong to one machine at a time.
// If there is nothing to compare it returns true, because a mismatch causes the node's state to be wiped.
func (h Hardware) IsSameMachine(other Hardware) bool {
	if kind, _, ok := strings.Cut(h.ID, ":"); ok && strings.HasPrefix(other.ID, kind+":") {
		return h.ID == other.ID || swapUUIDByteOrder(h.ID) == other.ID
	}
	// An override deliberately never matches real hardware.
	if strings.HasPrefix(h.ID, "env:") || strings.HasPrefix(other.ID, "env:") {
		return false
	}
	if len(h.MACs) == 0 || len(other.MACs) == 0 {
		return true
	}
	return slices.ContainsFunc(h.MACs, func(mac string) bool { return slices.Contains(other.MACs, mac) })
}

// swapUUIDByteOrder reverses the byte order of the first three fields of a DMI UUID. Linux picks the order by the
// SMBIOS version, which can change when a hypervisor is upgraded.
func swapUUIDByteOrder(id string) string {
	uuid, dmi := strings.CutPrefix(id, "dmi:")
	b, err := hex.DecodeString(strings.ReplaceAll(uuid, "-", ""))
	if !dmi || err != nil || len(b) != 16 {
		return id
	}
	slices.Reverse(b[:4])
	slices.Reverse(b[4:6])
	slices.Reverse(b[6:8])
	return fmt.Sprintf("dmi:%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:])
}

// maxMACs bounds the number of NICs that an identity is bound to.
const maxMACs = 16

// merge returns the union of the recorded and the current hardware, so that a NIC whose driver is missing for one boot
// is not forgotten.
func (h Hardware) merge(now Hardware) Hardware {
	now.ID = cmp.Or(now.ID, h.ID)
	macs := slices.Clone(now.MACs)
	for _, mac := range h.MACs {
		if len(macs) < maxMACs && !slices.Contains(macs, mac) {
			macs = append(macs, mac)
		}
	}
	slices.Sort(macs)
	now.MACs = macs
	return now
}

func (h Hardware) isEmpty() bool { return h.ID == "" && len(h.MACs) == 0 }

func (h Hardware) equal(other Hardware) bool {
	return h.ID == other.ID && slices.Equal(h.MACs, other.MACs)
}

// readHardware reads sysfs below root, which is "/" except in tests.
func readHardware(root string) (Hardware, error) {
	var hw Hardware
	if uuid := firmwareString(filepath.Join(root, "sys/class/dmi/id/product_uuid")); !isPlaceholderUUID(uuid) {
		hw.ID = "dmi:" + uuid
	} else if serial := firmwareString(filepath.Join(
		root, "sys/firmware/devicetree/base/serial-number",
	)); strings.Trim(serial, "0") != "" {
		hw.ID = "dt:" + serial
	}
	hw.MACs = permanentMACs(filepath.Join(root, "sys/class/net"))
	if hw.isEmpty() {
		return Hardware{}, ErrNoHardware
	}
	return hw, nil
}

func firmwareString(path string) string {
	b, err := os.ReadFile(path)
	if err != nil || len(b) > 256 {
		return "" // missing or unreadable
	}
	return strings.ToLower(strings.TrimSpace(strings.Trim(string(b), "\x00")))
}

// isPlaceholderUUID reports whether uuid is malformed or a default that vendors ship in whole product lines.
func isPlaceholderUUID(uuid string) bool {
	digits := strings.ReplaceAll(uuid, "-", "")
	if len(digits) != 32 {
		return true
	}
	switch uuid {
	case "03000200-0400-0500-0006-000700080009", // AMI's default
		"fefefefe-fefe-fefe-fefe-fefefefefefe",
		"12345678-1234-5678-90ab-cddeefaabbcc",
		"00020003-0004-0005-0006-000700080009":
		return true
	}
	return strings.Trim(digits, digits[:1]) == "" // all zeros, all f
}

// permanentMACs returns the factory-assigned addresses of physical NICs. It skips bridges, bonds, VLANs, veths and
// tunnels, which have no device, and addresses that are user-assigned or random.
func permanentMACs(classNet string) []string {
	entries, err := os.ReadDir(classNet)
	if err != nil {
		return nil
	}
	var macs []string
	for _, e := range entries {
		dir := filepath.Join(classNet, e.Name())
		if !exists(filepath.Join(dir, "device")) || firmwareString(filepath.Join(dir, "addr_assign_type")) != "0" {
			continue
		}
		mac, err := net.ParseMAC(firmwareString(filepath.Join(dir, "address")))
		if err != nil || len(mac) != 6 {
			continue
		}
		if unicast := mac[0]&1 == 0; unicast && slices.Max(mac) > 0 {
			macs = append(macs, mac.String())
		}
	}
	slices.Sort(macs)
	return slices.Compact(macs)
}
