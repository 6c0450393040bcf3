package host

import (
	"os"
	"path/filepath"
	"strings"
)

// PCIController is a network or storage controller on the PCI bus.
type PCIController struct {
	Kind    string // "network" or "storage"
	ID      string // vendor and device, as in `lspci -nn`: "10ec:8125"
	Address string // "0000:02:00.0"
}

// controllerKinds is keyed by the base class, as the prefix of the sysfs attribute "class".
var controllerKinds = map[string]string{"0x01": "storage", "0x02": "network"}

// wirelessClass is ignored, because most mini PCs have a Wi-Fi card that they never use.
const wirelessClass = "0x0280"

// DriverlessControllers returns the controllers that no driver is bound to, on the system below root. That includes a
// chip revision that its driver has rejected. known is false while udev may still be loading drivers, and on a system
// without udev, such as a container.
func DriverlessControllers(root string) (found []PCIController, known bool) {
	exists := func(path ...string) bool {
		_, err := os.Lstat(filepath.Join(path...))
		return err == nil
	}
	if !exists(root, "run/udev/control") || exists(root, "run/udev/queue") { // what `udevadm settle` waits for
		return nil, false
	}
	devices, _ := filepath.Glob(filepath.Join(root, "sys/bus/pci/devices/*")) // the pattern is valid
	for _, dir := range devices {
		// Virtual functions (SR-IOV) are often left unbound on purpose.
		if exists(dir, "driver") || exists(dir, "physfn") {
			continue
		}
		read := func(name string) string {
			text, _ := os.ReadFile(filepath.Join(dir, name)) // empty if the device is gone
			return strings.TrimSpace(string(text))
		}
		class := read("class")
		kind := controllerKinds[class[:min(len(class), len("0x01"))]]
		if kind != "" && !strings.HasPrefix(class, wirelessClass) {
			id := strings.ReplaceAll(read("vendor")+":"+read("device"), "0x", "")
			found = append(found, PCIController{Kind: kind, ID: id, Address: filepath.Base(dir)})
		}
	}
	return found, true
}
