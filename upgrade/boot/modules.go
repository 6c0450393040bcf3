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

// syncProbeModules are the watchdog drivers and the drivers that create their devices. Each must finish probing before
// the next is loaded, and all of them before softdog is considered.
var syncProbeModules = []string{"i2c_i801", "lpc_ich", "wdat_wdt", "i6300esb", "iTCO_wdt", "sp5100_tco", "sbsa_gwdt"}

// Module lists of the image's initrd and of the network boot initrd. Each line has a module's file and then the names
// of the modules that it needs, which come earlier in the list.
const (
	modulesList = "/modules.list"
	networkList = "/network.list"
)

// moduleLoader loads modules with their settings from the kernel command line. The kernel applies MODULE.PARAMETER only
// to built-in modules, and leaves the others to modprobe, which the initramfs lacks.
type moduleLoader struct {
	parameters map[string][]string // by module name
	blacklist  []string
}

func newModuleLoader(cmdline string) moduleLoader {
	l := moduleLoader{parameters: map[string][]string{}}
	for _, word := range splitWords(cmdline) {
		if word == "--" {
			break // the rest is for init
		}
		key, value, hasValue := strings.Cut(word, "=")
		module, parameter, isParameter := strings.Cut(key, ".")
		switch {
		case key == "modprobe.blacklist", key == "module_blacklist":
			for name := range strings.SplitSeq(value, ",") {
				l.blacklist = append(l.blacklist, ModuleName(name))
			}
		case isParameter:
			if hasValue {
				parameter += `="` + value + `"` // it may contain spaces
			}
			l.parameters[ModuleName(module)] = append(l.parameters[ModuleName(module)], parameter)
		}
	}
	return l
}

// loadAll loads the modules in listFile. Failures are not fatal: the hardware may be absent, and a missing driver
// causes an error where it is needed.
func (l moduleLoader) loadAll(c *console, listFile string) {
	list, err := os.ReadFile(listFile)
	if err != nil {
		c.addProblem("read the module list: %v", err)
		return
	}
	c.logf("loaded %d modules", loadInOrder(string(list), func(file string) bool {
		err := l.load(file)
		if err != nil && !errors.Is(err, unix.ENODEV) {
			c.logf("%v", err)
		}
		return err == nil
	}))
}

// loadInOrder calls load for the modules in a list, and returns how many it loaded. It skips those that need a module
// that failed, as hv_vmbus does outside Hyper-V, because the kernel would log every symbol that they lack.
func loadInOrder(list string, load func(file string) (ok bool)) (count int) {
	failed := map[string]bool{}
	for line := range strings.Lines(list) {
		words := strings.Fields(line)
		if len(words) == 0 || ModuleName(words[0]) == softdog {
			continue
		}
		lacksDependency := slices.ContainsFunc(words[1:], func(need string) bool { return failed[ModuleName(need)] })
		if lacksDependency || !load(words[0]) {
			failed[ModuleName(words[0])] = true
			continue
		}
		count++
	}
	return count
}

// ModuleName returns the kernel's name for a module file.
func ModuleName(file string) string {
	name, _, _ := strings.Cut(path.Base(file), ".")
	return strings.ReplaceAll(name, "-", "_")
}

// Dependencies iterates over a modules.dep(5) file. It yields each module's file and its dependencies, in reverse load
// order.
func Dependencies(list []byte) iter.Seq2[string, []string] {
	return func(yield func(string, []string) bool) {
		for line := range strings.Lines(string(list)) {
			if file, needs, ok := strings.Cut(line, ":"); ok && !yield(file, strings.Fields(needs)) {
				return
			}
		}
	}
}

func (l moduleLoader) load(file string) error {
	name := ModuleName(file)
	if slices.Contains(l.blacklist, name) {
		return fmt.Errorf("module %s is blacklisted on the kernel command line", name)
	}
	f, err := os.Open(file)
	if err != nil {
		return fmt.Errorf("module: %w", err)
	}
	defer f.Close()
	if err := unix.FinitModule(int(f.Fd()), l.options(name), 0); err != nil && !errors.Is(err, unix.EEXIST) {
		return fmt.Errorf("module %s: %w", name, err)
	}
	return nil
}

// options returns a module's parameters in the format of finit_module(2).
func (l moduleLoader) options(name string) string {
	var options []string
	if !slices.Contains(syncProbeModules, name) {
		options = []string{"async_probe"} // a failing disk can block its controller for minutes
	}
	return strings.Join(append(options, l.parameters[name]...), " ")
}
