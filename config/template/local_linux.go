package template

import (
	"encoding/json"
	"os"
	"strings"

	"github.com/zcalusic/sysinfo"
)

// LocalMachine returns the data of the local system. Unavailable values are omitted.
func LocalMachine() Machine {
	var system sysinfo.SysInfo
	system.GetSysInfo()
	id, _ := os.ReadFile("/etc/machine-id") // without it, hostname templates stay unresolved
	m := Machine{ID: strings.TrimSpace(string(id)), Values: make(map[string]any)}
	if raw, err := json.Marshal(system); err == nil {
		_ = json.Unmarshal(raw, &m.Values) // just marshalled, so it is valid
	}
	return m
}
