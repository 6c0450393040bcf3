package boot

import (
	"errors"
	"fmt"
	"iter"
	"os"
	"path"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// softdog is loaded only where there is no other watchdog.
const softdog = "softdog"

// syncProbeModules are watchdogs and what makes their devices: each has to be there when the next is loaded, and all before
// softdog is thought of.
var syncProbeModules = []string{"i2c_i801", "lpc_ich", "wdat_wdt", "i6300esb", "iTCO_wdt", "sp5100_tco", "sbsa_gwdt"}

// Modules to load: those of an image's own initrd, and those that the one for the network adds.
const (
	modulesList = "/modules.list"
	networkList = "/network.list"
)

// loadModules loads what the list names, in its order: whoever wrote it put what a module needs before it. A module
// whose hardware is not there says so; whether something is missing shows when it is needed.
func loadModules(c *console, listFile string) {
	data, err := os.ReadFile(listFile)
	if err != nil {
		c.addProblem("read the list of modules: %v", err)
		return
	}
	var count int
	for _, file := range strings.Fields(string(data)) {
		if ModuleName(file) == softdog {
			continue
		}
		if err := loadModule(file); err == nil {
			count++
		} else if !errors.Is(err, unix.ENODEV) &&
			!errors.Is(err, unix.ENOENT) { // ENOENT: what it builds on is not there
			c.logf("%v", err)
		}
	}
	c.logf("%d modules", count)
}

// ModuleName returns what the kernel calls the module in a file.
func ModuleName(file string) string {
	name, _, _ := strings.Cut(path.Base(file), ".")
	return strings.ReplaceAll(name, "-", "_")
}

// Dependencies goes through a modules.dep(5): the file of each module, and those that it needs, the first to load last.
func Dependencies(list []byte) iter.Seq2[string, []string] {
	return func(yield func(string, []string) bool) {
		for line := range strings.Lines(string(list)) {
			if file, needs, ok := strings.Cut(line, ":"); ok && !yield(file, strings.Fields(needs)) {
				return
			}
		}
	}
}

func loadModule(file string) error {
	f, err := os.Open(file)
	if err != nil {
		return fmt.Errorf("module: %w", err)
	}
	defer f.Close()
	// Not to wait for every disk that a driver finds: one that is dying may keep its controller for minutes.
	options := "async_probe"
	if slices.Contains(syncProbeModules, ModuleName(file)) {
		options = ""
	}
	if err := unix.FinitModule(int(f.Fd()), options, 0); err != nil && !errors.Is(err, unix.EEXIST) {
		return fmt.Errorf("module %s: %w", ModuleName(file), err)
	}
	return nil
}
