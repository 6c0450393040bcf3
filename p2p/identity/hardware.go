package identity

import (
	"cmp"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// HardwareIDEnv names the environment variable that stands in for the machine's
// own identifiers: the lab's nodes share one mainboard.
const HardwareIDEnv = "MUSTER_HARDWARE_ID"

// ErrNoHardware means that the machine has nothing to be told apart by.
var ErrNoHardware = errors.New("no DMI UUID, no serial number and no network card to bind the identity to; set " +
	HardwareIDEnv)

// Hardware is what tells one machine from another.
type Hardware struct {
	// ID is the firmware's: "dmi:" and the DMI UUID, "dt:" and the device
	// tree's serial number on boards without DMI, or "env:" and the override.
	ID string `json:"id,omitempty"`
	// MACs are the permanent addresses of the network cards, sorted.
	MACs []string `json:"macs,omitempty"`
}

// ReadHardware reads what this machine has. It needs root where DMI is to be
// read. It returns ErrNoHardware when there is nothing.
func ReadHardware() (Hardware, error) {
	if id := strings.TrimSpace(os.Getenv(HardwareIDEnv)); id != "" {
		return Hardware{ID: "env:" + id}, nil
	}
	return readHardware("/")
}

// IsSameMachine reports whether both describe one machine. Firmware identifiers of one
// kind decide when both have one. Otherwise one card in common is enough: cards
// are added, changed and removed, but a card is in one machine at a time. With
// nothing to compare the answer is yes, because no wipes a node.
func (h Hardware) IsSameMachine(other Hardware) bool {
	if kind, _, ok := strings.Cut(h.ID, ":"); ok && strings.HasPrefix(other.ID, kind+":") {
		return h.ID == other.ID || swapUUIDByteOrder(h.ID) == other.ID
	}
	// The override is a deliberate name for another machine than any real one.
	if strings.HasPrefix(h.ID, "env:") || strings.HasPrefix(other.ID, "env:") {
		return false
	}
	if len(h.MACs) == 0 || len(other.MACs) == 0 {
		return true
	}
	return slices.ContainsFunc(h.MACs, func(mac string) bool { return slices.Contains(other.MACs, mac) })
}

// swapUUIDByteOrder is a DMI UUID with its first three fields in the other byte order. Linux tells
// the order by the version of SMBIOS, which a hypervisor raises with its own.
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

// maxMACs bounds the cards that an identity is bound to.
const maxMACs = 16

// merge is what the machine has now and what it had: a card whose driver is missing
// for one boot is still its own.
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

// readHardware reads below root, which is "/" but in tests.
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
		return "" // absent, or not for us to read: as good as not there
	}
	return strings.ToLower(strings.TrimSpace(strings.Trim(string(b), "\x00")))
}

// isPlaceholderUUID knows the UUIDs that vendors leave in whole product lines.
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

// permanentMACs lists the addresses that belong to a device (bridges, bonds,
// VLANs, veth and tunnels have none) and that the device itself came with, not
// ones that somebody assigned or that the kernel drew at random.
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
