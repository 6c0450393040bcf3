package boot

import (
	"encoding/json"
	"os"
	"strings"

	"github.com/muster-edge/muster/internal/durable"
)

// Report is the content of /run/muster/boot.json, which describes the current boot.
type Report struct {
	Slot        string   `json:"slot"`
	Image       string   `json:"image"`
	Reset       bool     `json:"reset"`
	StateDevice string   `json:"state_device"`
	Problems    []string `json:"problems"` // messages; never null
	// Script is the ID of the boot loader's script, if this boot is its trial.
	Script string `json:"script,omitempty"`
	// Modules are the kernel modules that the initrd loaded before it searched for the disk.
	Modules []string `json:"modules,omitempty"`
}

// loadedModules returns the names of the kernel's loaded modules.
func loadedModules() (names []string) {
	list, _ := os.ReadFile("/proc/modules") // absent if the kernel has no module support
	for line := range strings.Lines(string(list)) {
		name, _, _ := strings.Cut(line, " ")
		names = append(names, name)
	}
	return names
}

func (r Report) write(name string) error {
	if r.Problems == nil {
		r.Problems = []string{}
	}
	data, err := json.MarshalIndent(r, "", "  ")
	if err != nil {
		return err
	}
	return writeFile(name, append(data, '\n'))
}

func writeFile(name string, data []byte) error {
	_, err := durable.WriteIfChanged(name, data, 0o644)
	return err
}
